package main

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/alecthomas/kong"

	"github.com/kvcluster/kvcluster/router/auth"
	"github.com/kvcluster/kvcluster/router/client"
)

// credentialFlags are shared by the commands that call a node.
type credentialFlags struct {
	TokenFile string `help:"File whose first token is sent to the nodes as the bearer token. It overrides --key-file." type:"existingfile" placeholder:"FILE"`
	KeyFile   string `help:"The cluster's key file, which yields the least token that this command needs. A node in this process uses it as serve does." type:"existingfile" placeholder:"FILE"`
	CAFile    string `help:"PEM certificates to trust for HTTPS to the nodes. Addresses without a scheme then use HTTPS." name:"ca-file" type:"existingfile" placeholder:"FILE"`

	role    auth.Role    // of the token that KeyFile yields
	ownNode bool         // KeyFile is for the node in this process, and may be a pipe that only that can read
	log     *slog.Logger // receives the errors of reloading the files
}

// AfterApply takes the role from the command's tag. The parser calls it.
func (f *credentialFlags) AfterApply(line *kong.Context, root *commands) (err error) {
	f.log = root.log
	f.ownNode = runsOwnNode(line)
	f.role, err = auth.ParseRole(line.Selected().Tag.Get("role"))
	return err
}

// noLog is for a file that is read only once.
var noLog = slog.New(slog.DiscardHandler)

func (f *credentialFlags) clientOptions(timeout time.Duration) (client.Options, error) {
	log := cmp.Or(f.log, noLog)
	token, tokenErr := clientToken("--token-file", f.TokenFile, log)
	if f.TokenFile == "" && f.KeyFile != "" && !f.ownNode {
		token, tokenErr = keyToken(f.KeyFile, f.role, log)
	}
	trust, roots, trustErr := clientTLS("--ca-file", f.CAFile, log)
	if err := errors.Join(tokenErr, trustErr); err != nil {
		return client.Options{}, fmt.Errorf("%w: %w", errUsage, err)
	}
	return client.Options{Timeout: timeout, Token: token, Role: f.role.String(), TLS: trust, RootCAs: roots}, nil
}

// clientToken returns a function that follows the first token of a file, or nil without a path.
func clientToken(flag, path string, log *slog.Logger) (func() string, error) {
	if path == "" {
		return nil, nil
	}
	return followToken(flag, path, log, func(content []byte) (string, error) {
		tokens, err := parseTokens(content)
		if err != nil {
			return "", err
		}
		if len(tokens) == 0 {
			return "", errNoToken
		}
		return tokens[0], nil
	})
}

// keyToken returns a function that follows a role's token for the first key of a file.
func keyToken(path string, role auth.Role, log *slog.Logger) (func() string, error) {
	return followToken("--key-file", path, log, func(content []byte) (string, error) {
		keys, err := parseKeys(content)
		if err != nil {
			return "", err
		}
		return auth.Token(keys[0], role), nil
	})
}

func followToken(flag, path string, log *slog.Logger, parse func(content []byte) (string, error)) (func() string, error) {
	var token string
	file, err := loadSecret(flag, func(contents [][]byte) error {
		parsed, err := parse(contents[0])
		if err == nil {
			token = parsed
		}
		return err
	}, path)
	if err != nil {
		return nil, err
	}
	var mu sync.Mutex
	polled := time.Now()
	return func() string {
		mu.Lock()
		defer mu.Unlock()
		if time.Since(polled) >= secretPoll {
			// A change needs two reads, and an idle client must not send a retired token first.
			file.reload(log)
			file.reload(log)
			polled = time.Now()
		}
		return token
	}, nil
}

// clientTLS trusts only the certificates of a file, and roots reads that file again. Both are nil without a path.
func clientTLS(flag, path string, log *slog.Logger) (cfg *tls.Config, roots func() *x509.CertPool, err error) {
	if path == "" {
		return nil, nil, nil
	}
	var pool *x509.CertPool
	file, err := loadSecret(flag, func(contents [][]byte) error {
		parsed, err := parseCertificates(contents[0])
		if err == nil {
			pool = parsed
		}
		return err
	}, path)
	if err != nil {
		return nil, nil, err
	}
	var mu sync.Mutex
	return &tls.Config{RootCAs: pool}, func() *x509.CertPool {
		mu.Lock()
		defer mu.Unlock()
		// As for the token, a change needs two reads.
		file.reload(log)
		file.reload(log)
		return pool
	}, nil
}
