package main

import (
	"bytes"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"iter"
	"regexp"
	"slices"
	"strings"
)

const (
	minTokenLength, maxTokenLength = 16, 4096
	// maxTokens and maxKeys bound the comparisons per request and per gossip packet.
	maxTokens, maxKeys = 256, 8
)

// textLines splits text with any encoding mark and line ending into trimmed lines.
func textLines(raw []byte) []string {
	lines := strings.Split(strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(decodeText(raw)), "\n")
	for i, line := range lines {
		lines[i] = strings.TrimSpace(strings.TrimPrefix(line, "\ufeff")) // concatenated files have several marks
	}
	return lines
}

// secretLines yields the lines that are neither blank nor comments, with their numbers.
func secretLines(raw []byte) iter.Seq2[int, string] {
	return func(yield func(int, string) bool) {
		for i, line := range textLines(raw) {
			if line != "" && line[0] != '#' && !yield(i+1, line) {
				return
			}
		}
	}
}

// bearerToken is the token syntax of RFC 6750.
var bearerToken = regexp.MustCompile(`^[A-Za-z0-9._~+/-]+=*$`)

var errNoToken = errors.New("the file has no token; create one with: openssl rand -hex 32")

// parseTokens reads one token per line. An empty list is valid.
func parseTokens(raw []byte) (tokens []string, err error) {
	for n, line := range secretLines(raw) {
		switch {
		case !bearerToken.MatchString(line):
			return nil, fmt.Errorf("line %d is not a token: write one token per line, with only letters, digits and -._~+/= and no quotes", n)
		case len(line) < minTokenLength || len(line) > maxTokenLength:
			return nil, fmt.Errorf("the token on line %d has %d characters; expected %d to %d (create one with: openssl rand -hex 32)", n, len(line), minTokenLength, maxTokenLength)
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

// parseKeys reads one hex or base64 key per line, or a file that is a single raw key.
func parseKeys(raw []byte) ([][]byte, error) {
	keys, err := parseKeyLines(raw)
	if err == nil {
		return keys, nil
	}
	if key := decodeKey(strings.TrimSpace(decodeText(raw))); key != nil { // base64 wrapped over lines
		return [][]byte{key}, nil
	}
	if isKeySize(raw) {
		return [][]byte{raw}, nil
	}
	return nil, fmt.Errorf("%w; the file has %d bytes, and a key has 16, 24 or 32: raw, or one per line as hex or base64 (create one with: openssl rand -hex 32)", err, len(raw))
}

func parseKeyLines(raw []byte) (keys [][]byte, err error) {
	for n, line := range secretLines(raw) {
		key := decodeKey(line)
		switch {
		case key == nil:
			return nil, fmt.Errorf("line %d is not a key", n)
		case slices.ContainsFunc(keys, func(k []byte) bool { return bytes.Equal(k, key) }):
		case len(keys) == maxKeys:
			return nil, fmt.Errorf("line %d exceeds the limit of %d keys", n, maxKeys)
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
func cleanPEM(raw []byte) []byte { return []byte(strings.Join(textLines(raw), "\n")) }

func parseCertificates(raw []byte) (*x509.CertPool, error) {
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(cleanPEM(raw)) {
		return nil, errors.New("no PEM certificate found; expected a -----BEGIN CERTIFICATE----- block")
	}
	return pool, nil
}
