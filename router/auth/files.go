package auth

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/indexer/bounded"
	"github.com/kvcluster/kvcluster/indexer/metric"
	"github.com/kvcluster/kvcluster/router/api"
)

// secretPoll is the interval between two reads of a secret file. Polling follows the symbolic
// links that Kubernetes swaps, and needs no signal.
const secretPoll = time.Second

// maxFileMiB limits the size of a secret file.
const maxFileMiB = 4

// maxExpiryNotice is how long before its end a certificate is reported.
const maxExpiryNotice = 30 * 24 * time.Hour

// validity is the period of a certificate. The zero value never ends.
type validity struct{ from, until time.Time }

func validityOf(c *x509.Certificate) validity { return validity{from: c.NotBefore, until: c.NotAfter} }

// endsSoon is true in the last tenth of a short period, because issuers such as cert-manager renew when a third is left.
func (v validity) endsSoon(now time.Time) bool {
	notice := min(maxExpiryNotice, v.until.Sub(v.from)/10)
	return !v.until.IsZero() && v.until.Sub(now) < notice
}

// secret is the file of one flag, or a certificate's two files. Errors never quote the content.
type secret struct {
	flag  string
	paths []string
	apply func(contents [][]byte) (validity, error)
	piped bool // a path is a pipe or standard input, which can be read only once

	// These belong to the goroutine of Watch.
	seen         [][]byte // the content at the last poll
	applied      [][]byte // the content last passed to apply; nil after a read has failed
	loggedExpiry string

	state atomic.Pointer[secretState]
}

type secretState struct {
	valid   validity // of the content in effect
	failure string   // why the present content is unusable; "" = it is in effect
}

func (s *secret) read() (contents [][]byte, err error) {
	for _, path := range s.paths {
		raw, err := bounded.ReadFile(path, maxFileMiB)
		if err != nil {
			return nil, err
		}
		contents = append(contents, raw)
	}
	return contents, nil
}

func isPipe(path string) bool {
	info, err := os.Stat(path)
	return path == "-" || err == nil && !info.Mode().IsRegular()
}

// poll applies a change once two consecutive reads agree, which skips half-written files. It
// returns each change and each failure once.
func (s *secret) poll() (changed bool, err error) {
	if s.piped {
		return false, nil
	}
	if slices.ContainsFunc(s.paths, isPipe) { // a read could block
		return false, s.unreadable(errors.New("the file is no longer a regular one"))
	}
	contents, err := s.read()
	if err != nil {
		return false, s.unreadable(err)
	}
	stable := slices.EqualFunc(contents, s.seen, bytes.Equal)
	s.seen = contents
	if !stable || slices.EqualFunc(contents, s.applied, bytes.Equal) {
		return false, nil
	}
	s.applied = contents
	valid, err := s.apply(contents)
	if err != nil {
		s.fail(err)
		return false, err
	}
	s.state.Store(&secretState{valid: valid})
	return true, nil
}

// unreadable records a failed read. It returns nil if the last poll has failed in the same way.
func (s *secret) unreadable(err error) error {
	s.applied = nil
	if err.Error() == s.state.Load().failure {
		return nil
	}
	s.fail(err)
	return err
}

func (s *secret) fail(err error) {
	s.state.Store(&secretState{valid: s.state.Load().valid, failure: err.Error()})
}

func (s *secret) faults(now time.Time) (faults api.SecretFaults) {
	state := s.state.Load()
	name := s.flag + " " + s.paths[0]
	if state.failure != "" {
		faults.Invalid = name + ": " + state.failure
	}
	if !state.valid.endsSoon(now) {
		return faults
	}
	end := state.valid.until.UTC().Format(time.RFC3339)
	if now.After(state.valid.until) {
		faults.Expired = name + " expired at " + end
	} else {
		faults.Expiring = name + " expires at " + end
	}
	return faults
}

// reload polls once, and logs a change, a failure or a new stage of expiry.
func (s *secret) reload(log *slog.Logger) {
	if changed, err := s.poll(); err != nil {
		log.Error("cannot reload a secret file; the process could not start with it", "flag", s.flag, "file", s.paths[0], "error", err)
	} else if changed {
		log.Info("reloaded a secret file", "flag", s.flag, "file", s.paths[0])
	}
	faults := s.faults(time.Now())
	expiry := cmp.Or(faults.Expired, faults.Expiring)
	if expiry != "" && expiry != s.loggedExpiry {
		log.Warn("replace a certificate", "reason", expiry)
	}
	s.loggedExpiry = expiry
}

// Files is the set of secret files that a node or a command keeps current. The zero value is empty, and nil has no
// faults and no metrics. It is safe for concurrent use, and only loading and Watch wait for a disk.
type Files struct {
	mu      sync.Mutex
	secrets []*secret // only appended to
}

func (f *Files) list() []*secret {
	if f == nil {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.secrets
}

// Load calls apply with the content of a file, now and after each change. Errors name the flag.
func (f *Files) Load(flag, path string, apply func(content []byte) error) error {
	return f.load(flag, func(contents [][]byte) (validity, error) { return validity{}, apply(contents[0]) }, []string{path})
}

func (f *Files) load(flag string, apply func(contents [][]byte) (validity, error), paths []string) error {
	s := &secret{flag: flag, paths: paths, apply: apply, piped: slices.ContainsFunc(paths, isPipe)}
	var state secretState
	contents, err := s.read()
	if err == nil {
		state.valid, err = apply(contents)
	}
	if err != nil {
		return fmt.Errorf("%s %s: %w", flag, paths[0], err)
	}
	s.applied = contents
	s.seen = contents
	s.state.Store(&state)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.secrets = append(f.secrets, s)
	return nil
}

// Watch reloads the files in the background until stop is called, also those that are loaded later.
func (f *Files) Watch(log *slog.Logger) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			select {
			case <-ctx.Done():
				return
			case <-time.After(secretPoll):
			}
			for _, s := range f.list() {
				s.reload(log)
			}
		}
	}()
	return func() {
		cancel()
		select {
		case <-done:
		case <-time.After(secretPoll): // the disk hangs
		}
	}
}

// Faults returns the first fault of each kind, within the limit of a router's report.
func (f *Files) Faults() (first api.SecretFaults) {
	now := time.Now()
	for _, s := range f.list() {
		faults := s.faults(now)
		first.Invalid = cmp.Or(first.Invalid, clip(faults.Invalid))
		first.Expiring = cmp.Or(first.Expiring, clip(faults.Expiring))
		first.Expired = cmp.Or(first.Expired, clip(faults.Expired))
	}
	return first
}

func clip(text string) string {
	return strings.ToValidUTF8(text[:min(len(text), api.MaxReportReason)], "")
}

// CollectMetrics implements metric.Source.
func (f *Files) CollectMetrics(out metric.Sink) {
	now := time.Now()
	exported := map[string]bool{} // a node and its router can follow the same flag
	for _, s := range f.list() {
		if exported[s.flag] {
			continue
		}
		exported[s.flag] = true
		state := s.state.Load()
		out.Gauge("kvcluster_secret_invalid", "1 while the file of a key, token or certificate cannot be reloaded, so that the process could not start again.",
			oneIf(state.failure != ""), "flag", s.flag)
		if until := state.valid.until; !until.IsZero() {
			out.Gauge("kvcluster_certificate_expiry_timestamp_seconds", "When the certificate in use ends, in Unix time.", float64(until.Unix()), "flag", s.flag)
			out.Gauge("kvcluster_certificate_expiring", "1 in a certificate's last 30 days, or the last tenth of a short period, and after its end.",
				oneIf(state.valid.endsSoon(now)), "flag", s.flag)
		}
	}
}

func oneIf(b bool) float64 {
	if b {
		return 1
	}
	return 0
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
