package auth

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode"

	textunicode "golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

const (
	minTokenLength, maxTokenLength = 16, 4096
	// maxTokens and maxKeys bound the comparisons per request and per gossip packet.
	maxTokens, maxKeys = 256, 8
)

// decodeText removes a byte-order mark and converts UTF-16 that has one to UTF-8.
func decodeText(raw []byte) string {
	text, _, _ := transform.Bytes(textunicode.BOMOverride(transform.Nop), raw) // these decoders replace invalid input
	return string(text)
}

// textLines splits text with any line ending into trimmed lines, of which comments are empty. An invisible character
// is an error, because it would hide a PEM block or change a key.
func textLines(raw []byte) ([]string, error) {
	lines := strings.Split(strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(decodeText(raw)), "\n")
	for i, line := range lines {
		if lines[i] = strings.TrimSpace(line); strings.HasPrefix(lines[i], "#") {
			lines[i] = ""
		}
		for _, r := range lines[i] {
			if unicode.Is(unicode.Cf, r) {
				return nil, fmt.Errorf("line %d contains the invisible character %U, which copying or joining files can leave; remove it", i+1, r)
			}
		}
	}
	return lines, nil
}

// bearerToken is the token syntax of RFC 6750.
var bearerToken = regexp.MustCompile(`^[A-Za-z0-9._~+/-]+=*$`)

// ErrNoToken is the error for a file that must have a token.
var ErrNoToken = errors.New("the file has no token; create one with: openssl rand -hex 32")

// ParseTokens reads one token per line. An empty list is valid.
func ParseTokens(raw []byte) (tokens []string, err error) {
	lines, err := textLines(raw)
	if err != nil {
		return nil, err
	}
	for i, line := range lines {
		switch {
		case line == "":
			continue
		case !bearerToken.MatchString(line):
			return nil, fmt.Errorf("line %d is not a token: write one token per line, with only letters, digits and -._~+/= and no quotes", i+1)
		case len(line) < minTokenLength || len(line) > maxTokenLength:
			return nil, fmt.Errorf("the token on line %d has %d characters; expected %d to %d (create one with: openssl rand -hex 32)", i+1, len(line), minTokenLength, maxTokenLength)
		case len(tokens) == maxTokens:
			return nil, fmt.Errorf("the file has more than %d tokens; remove unused ones", maxTokens)
		}
		tokens = append(tokens, line)
	}
	return tokens, nil
}

func isKeySize(b []byte) bool { return len(b) == 16 || len(b) == 24 || len(b) == 32 }

func decodeKey(text string) []byte {
	if b, err := hex.DecodeString(text); err == nil && isKeySize(b) {
		return b
	}
	if b, err := base64.StdEncoding.DecodeString(text); err == nil && isKeySize(b) {
		return b
	}
	return nil
}

// ParseKeys reads one hex or base64 key per line, or a binary file that is a single raw key.
func ParseKeys(raw []byte) ([][]byte, error) {
	keys, err := parseKeyLines(raw)
	if err == nil {
		return keys, nil
	}
	if isKeySize(raw) && !isText(raw) {
		return [][]byte{raw}, nil
	}
	return nil, fmt.Errorf("%w; the file has %d bytes, and needs one key of 16, 24 or 32 bytes per line, as hex or base64, not wrapped (create one with: openssl rand -hex 32)", err, len(raw))
}

// isText tells a comment, a placeholder or a damaged key from the random bytes of a raw key. A comment counts in
// any encoding.
func isText(raw []byte) bool {
	text := decodeText(raw)
	isBinary := func(r rune) bool { return r == unicode.ReplacementChar || unicode.IsControl(r) && !unicode.IsSpace(r) }
	return strings.HasPrefix(text, "# ") || !strings.ContainsFunc(text, isBinary)
}

func parseKeyLines(raw []byte) (keys [][]byte, err error) {
	lines, err := textLines(raw)
	if err != nil {
		return nil, err
	}
	for i, line := range lines {
		key := decodeKey(line)
		switch {
		case line == "":
		case key == nil:
			return nil, fmt.Errorf("line %d is not a key", i+1)
		case slices.ContainsFunc(keys, func(k []byte) bool { return bytes.Equal(k, key) }):
		case len(keys) == maxKeys:
			return nil, fmt.Errorf("line %d exceeds the limit of %d keys", i+1, maxKeys)
		default:
			keys = append(keys, key)
		}
	}
	if len(keys) == 0 {
		return nil, errors.New("no key found")
	}
	return keys, nil
}

// cleanPEM removes the encoding mark and indentation, which encoding/pem does not accept.
func cleanPEM(raw []byte) ([]byte, error) {
	lines, err := textLines(raw)
	return []byte(strings.Join(lines, "\n")), err
}

// parseCertificates returns at least one certificate. Like x509.CertPool, it skips those that it cannot parse.
func parseCertificates(raw []byte) (certificates []*x509.Certificate, err error) {
	text, err := cleanPEM(raw)
	if err != nil {
		return nil, err
	}
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if c, err := x509.ParseCertificate(block.Bytes); err == nil && block.Type == "CERTIFICATE" {
			certificates = append(certificates, c)
		}
	}
	if len(certificates) == 0 {
		return nil, errors.New("no PEM certificate found; expected a -----BEGIN CERTIFICATE----- block")
	}
	return certificates, nil
}

// parseKeyPair reads a PEM certificate chain and its private key.
func parseKeyPair(chain, key []byte) (tls.Certificate, error) {
	chain, err := cleanPEM(chain)
	if err != nil {
		return tls.Certificate{}, err
	}
	if key, err = cleanPEM(key); err != nil {
		return tls.Certificate{}, fmt.Errorf("key file: %w", err)
	}
	return tls.X509KeyPair(chain, key)
}

// parseEngineKey reads the one API key of a file. A key that begins with # is written with \#.
func parseEngineKey(raw []byte) (string, error) {
	lines, err := textLines(raw)
	if err != nil {
		return "", err
	}
	words := strings.Fields(strings.Join(lines, " "))
	if len(words) != 1 {
		return "", fmt.Errorf("the file has %d words outside # comment lines; expected only the key, with \\# for a # at its start", len(words))
	}
	if strings.HasPrefix(words[0], `\#`) {
		return words[0][1:], nil
	}
	return words[0], nil
}
