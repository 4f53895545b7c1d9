package main

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"time"
)

// secretPoll is the interval between two reads of a secret file. Polling follows the symbolic
// links that Kubernetes swaps, and needs no signal.
const secretPoll = time.Second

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
		raw, err := readLimited(path, maxSettingsMiB)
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

// secrets is the set of files that a command keeps current.
type secrets []*secretFiles

func (all *secrets) load(flag string, apply func(contents [][]byte) error, paths ...string) error {
	s, err := loadSecret(flag, apply, paths...)
	if err == nil {
		*all = append(*all, s)
	}
	return err
}

// watch reloads the files in the background until stop is called.
func (all secrets) watch(log *slog.Logger) (stop func()) {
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
