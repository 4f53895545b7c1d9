package match

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"regexp"
	"time"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/client/prompthash"
)

// maxTimeout bounds the delay that a stalled index adds to requests before an outage begins.
const maxTimeout = 5 * time.Second

// Config holds the plugin's parameters. docs/llm-d.md describes them.
type Config struct {
	Server    string   `json:"server"`
	Group     string   `json:"group"`
	Aliases   []string `json:"aliases"`
	Timeout   Duration `json:"timeout"`
	Credit    Duration `json:"credit"`
	TokenFile string   `json:"tokenFile"`
	CAFile    string   `json:"caFile"`
	NoSpread  bool     `json:"noSpread"`
	Zone      string   `json:"zone"`
}

// Defaults returns the configuration without a server.
func Defaults() Config {
	return Config{Timeout: Duration(100 * time.Millisecond), Credit: Duration(2 * time.Second)}
}

// Duration is a time.Duration that JSON holds as text.
type Duration time.Duration

// UnmarshalText implements encoding.TextUnmarshaler.
func (d *Duration) UnmarshalText(text []byte) error {
	parsed, err := time.ParseDuration(string(text))
	if err != nil {
		return fmt.Errorf("invalid duration %q: expected a number with a unit, such as 100ms", text)
	}
	*d = Duration(parsed)
	return nil
}

func (c Config) validate() error {
	switch {
	case c.Server == "":
		return errors.New("the parameter server is missing: set it to the addresses of kvcluster's nodes, separated by commas")
	case c.Timeout <= 0 || time.Duration(c.Timeout) > maxTimeout:
		return fmt.Errorf("invalid timeout %v: expected more than 0 and at most %v", time.Duration(c.Timeout), maxTimeout)
	case c.Credit < 0:
		return fmt.Errorf("invalid credit %v: expected a positive duration, or 0s for none", time.Duration(c.Credit))
	}
	return nil
}

// connect returns the client of the index. It has no timeout, since every call has a deadline.
func (c Config) connect(token func() string, log *slog.Logger, warn func(message string, args ...any)) (*client.Client, error) {
	options := client.Options{Token: token, Spread: !c.NoSpread, Zone: c.Zone, HashBlocks: prompthash.Blocks, Logger: log}
	if c.CAFile != "" {
		roots, err := readRoots(c.CAFile)
		if err != nil {
			return nil, err
		}
		options.TLS = &tls.Config{RootCAs: roots}
		options.RootCAs = func() *x509.CertPool {
			roots, err := readRoots(c.CAFile)
			if err != nil {
				warn("cannot reload caFile; the previous certificates stay in effect", "error", err)
			}
			return roots
		}
	}
	return client.NewWithOptions(c.Server, options)
}

func readRoots(path string) (*x509.CertPool, error) {
	certificates, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("caFile: %w", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(certificates) {
		return nil, fmt.Errorf("caFile %q has no certificate: expected PEM", path)
	}
	return roots, nil
}

// bearerToken is the token syntax of RFC 6750.
var bearerToken = regexp.MustCompile(`^[A-Za-z0-9._~+/-]+=*$`)

func readToken(path string) (string, error) {
	raw, err := os.ReadFile(path)
	if err != nil {
		return "", fmt.Errorf("tokenFile: %w", err)
	}
	token, ok := firstToken(raw)
	if !ok {
		return "", fmt.Errorf("tokenFile %q does not begin with a token: write one per line, with only letters, digits and -._~+/=", path)
	}
	return token, nil
}

// firstToken returns the first line that is neither blank nor a comment.
func firstToken(file []byte) (token string, ok bool) {
	text, _, _ := transform.Bytes(unicode.BOMOverride(transform.Nop), file) // these decoders replace invalid input
	for line := range bytes.Lines(text) {
		if line = bytes.TrimSpace(line); len(line) > 0 && line[0] != '#' {
			return string(line), bearerToken.Match(line)
		}
	}
	return "", false
}
