package auth

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/indexer/bounded"
)

// secretPoll is the interval between two reads of a secret file. Polling follows the symbolic
// links that Kubernetes swaps, and needs no signal.
const secretPoll = time.Second

// maxFileMiB limits the size of a secret file.
const maxFileMiB = 4

// secretFiles applies the content of files whenever it changes. Errors never quote the content.
type secretFiles struct {
	flag  string
	paths []string
	apply func(contents [][]byte) error

	applied [][]byte // the content last passed to apply
	seen    [][]byte // the content at the last poll
	failure string   // the read error last reported
}

// loadSecret calls apply with the content of each path.
func loadSecret(flag string, apply func(contents [][]byte) error, paths ...string) (*secretFiles, error) {
	s := &secretFiles{flag: flag, paths: paths, apply: apply}
	contents, err := s.read()
	if err == nil {
		err = apply(contents)
	}
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w", flag, paths[0], err)
	}
	s.applied, s.seen = contents, contents
	return s, nil
}

func (s *secretFiles) read() (contents [][]byte, err error) {
	for _, path := range s.paths {
		raw, err := bounded.ReadFile(path, maxFileMiB)
		if err != nil {
			return nil, err
		}
		contents = append(contents, raw)
	}
	return contents, nil
}

// poll applies a change once two consecutive reads agree, which skips half-written files. It
// reports each change and each failure once. Pipes and standard input are not read again.
func (s *secretFiles) poll() (changed bool, err error) {
	for _, path := range s.paths {
		if info, err := os.Stat(path); path == "-" || err == nil && !info.Mode().IsRegular() {
			return false, nil
		}
	}
	contents, err := s.read()
	if err != nil {
		if err.Error() == s.failure {
			return false, nil
		}
		s.failure = err.Error()
		return false, err
	}
	stable := slices.EqualFunc(contents, s.seen, bytes.Equal)
	s.seen, s.failure = contents, ""
	if !stable || slices.EqualFunc(contents, s.applied, bytes.Equal) {
		return false, nil
	}
	s.applied = contents
	err = s.apply(contents)
	return err == nil, err
}

// reload polls once, and logs a change or a failure.
func (s *secretFiles) reload(log *slog.Logger) {
	if changed, err := s.poll(); err != nil {
		log.Error("cannot reload a secret file; its previous content stays in effect", "flag", s.flag, "file", s.paths[0], "error", err)
	} else if changed {
		log.Info("reloaded a secret file", "flag", s.flag, "file", s.paths[0])
	}
}

// Files is the set of secret files that a command keeps current.
type Files []*secretFiles

// Load calls apply with the content of each path, now and after each change. Errors name the flag.
func (all *Files) Load(flag string, apply func(contents [][]byte) error, paths ...string) error {
	s, err := loadSecret(flag, apply, paths...)
	if err == nil {
		*all = append(*all, s)
	}
	return err
}

// Watch reloads the files in the background until stop is called.
func (all Files) Watch(log *slog.Logger) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for len(all) > 0 {
			select {
			case <-ctx.Done():
				return
			case <-time.After(secretPoll):
			}
			for _, s := range all {
				s.reload(log)
			}
		}
	}()
	return func() { cancel(); <-done }
}

// FileToken returns a function that follows the first token of a file, or nil without a path.
func FileToken(flag, path string, log *slog.Logger) (func() string, error) {
	if path == "" {
		return nil, nil
	}
	return followToken(flag, path, log, func(content []byte) (string, error) {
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

// KeyToken returns a function that follows a role's token for the first key of a file.
func KeyToken(path string, role Role, log *slog.Logger) (func() string, error) {
	return followToken("--key-file", path, log, func(content []byte) (string, error) {
		keys, err := ParseKeys(content)
		if err != nil {
			return "", err
		}
		return Token(keys[0], role), nil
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

// TrustFile trusts only the certificates of a file, and roots reads that file again. Both are nil without a path.
func TrustFile(flag, path string, log *slog.Logger) (cfg *tls.Config, roots func() *x509.CertPool, err error) {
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

// CreateKeyFile keeps an existing file, also one that another node creates at the same moment.
func CreateKeyFile(path string) error {
	if _, err := os.Stat(path); err == nil {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	key := make([]byte, 32)
	_, _ = rand.Read(key) // never fails
	draft := path + "." + rand.Text()
	defer os.Remove(draft)
	if err := os.WriteFile(draft, []byte(hex.EncodeToString(key)+"\n"), 0o600); err != nil {
		return err
	}
	if err := os.Link(draft, path); !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}
