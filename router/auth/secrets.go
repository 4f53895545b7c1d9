package auth

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"
	"sync/atomic"
)

// follow returns a function that gives the latest valid value of a file.
func follow[T any](files *Files, flag string, parse func(contents [][]byte) (T, validity, error), paths ...string) (func() T, error) {
	var current atomic.Pointer[T]
	err := files.load(flag, func(contents [][]byte) (validity, error) {
		value, valid, err := parse(contents)
		if err == nil {
			current.Store(&value)
		}
		return valid, err
	}, paths)
	if err != nil {
		return nil, err
	}
	return func() T { return *current.Load() }, nil
}

// Follow returns a function that gives the latest valid value of a secret file that does not expire. It returns nil
// without a path. The errors of parse must not quote the content.
func Follow[T any](f *Files, flag, path string, parse func(content []byte) (T, error)) (func() T, error) {
	if path == "" {
		return nil, nil
	}
	return follow(f, flag, func(contents [][]byte) (T, validity, error) {
		value, err := parse(contents[0])
		return value, validity{}, err
	}, path)
}

// Token follows the first token of a file. It returns nil without a path.
func (f *Files) Token(flag, path string) (func() string, error) {
	return Follow(f, flag, path, func(content []byte) (string, error) {
		tokens, err := ParseTokens(content)
		if err != nil {
			return "", err
		}
		if len(tokens) == 0 {
			return "", ErrNoToken
		}
		return tokens[0], nil
	})
}

// KeyToken follows a role's token for the first key of a file. It returns nil without a path.
func (f *Files) KeyToken(path string, role Role) (func() string, error) {
	return Follow(f, "--key-file", path, func(content []byte) (string, error) {
		keys, err := ParseKeys(content)
		if err != nil {
			return "", err
		}
		return Token(keys[0], role), nil
	})
}

// EngineKey follows the engines' API key. It returns nil without a path.
func (f *Files) EngineKey(path string) (func() string, error) {
	return Follow(f, "--engine-key-file", path, parseEngineKey)
}

// Roots follows the certificates that a client trusts. It returns nil without a path.
//
// The file expires with its last certificate, because it has an old and a new one while they are exchanged.
func (f *Files) Roots(flag, path string) (func() *x509.CertPool, error) {
	if path == "" {
		return nil, nil
	}
	return follow(f, flag, func(contents [][]byte) (*x509.CertPool, validity, error) {
		certificates, err := parseCertificates(contents[0])
		if err != nil {
			return nil, validity{}, err
		}
		pool := x509.NewCertPool()
		for _, c := range certificates {
			pool.AddCert(c)
		}
		return pool, validityOf(slices.MaxFunc(certificates, byExpiry)), nil
	}, path)
}

// Certificate follows a server's certificate chain and its key. The chain expires with its first certificate.
func (f *Files) Certificate(certFlag, certPath, keyFlag, keyPath string) (func() *tls.Certificate, error) {
	return follow(f, certFlag, func(contents [][]byte) (*tls.Certificate, validity, error) {
		pair, err := parseKeyPair(contents[0], contents[1])
		if err != nil {
			return nil, validity{}, fmt.Errorf("%w; expected a PEM certificate and its unencrypted key in %s %s", err, keyFlag, keyPath)
		}
		chain, err := parseCertificates(contents[0])
		if err != nil {
			return nil, validity{}, err
		}
		return &pair, validityOf(slices.MinFunc(chain, byExpiry)), nil
	}, certPath, keyPath)
}

func byExpiry(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }
