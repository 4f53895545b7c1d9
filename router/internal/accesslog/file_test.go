package accesslog

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer/bounded"
)

func TestFileFollowsARotation(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")
	q := New(path)
	if err := q.Open(); err != nil {
		t.Fatal(err)
	}
	read := func(path string) string {
		text, _ := os.ReadFile(path) // a missing file is empty
		return string(text)
	}
	q.Write([]byte("a\n"))
	for deadline := time.Now().Add(time.Minute); read(path) == "" && time.Now().Before(deadline); {
		time.Sleep(time.Millisecond)
	}
	if err := os.Rename(path, path+".1"); err != nil {
		t.Fatal(err)
	}
	q.Write([]byte("b\n"))
	q.Close()
	q.Write([]byte("c\n"))
	if read(path+".1") != "a\n" || read(path) != "b\n" || q.Lost() != 1 {
		t.Errorf("%q, then %q; %d lost", read(path+".1"), read(path), q.Lost())
	}
}

// A limit on the size of files cuts a write as a full disk does.
func TestLinesAfterAFullDiskAreWhole(t *testing.T) {
	var limit syscall.Rlimit
	path := filepath.Join(t.TempDir(), "log")
	f := New(path)
	if err := errors.Join(f.Open(), syscall.Getrlimit(syscall.RLIMIT_FSIZE, &limit)); err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	errFill := syscall.Setrlimit(syscall.RLIMIT_FSIZE, &syscall.Rlimit{Cur: 6, Max: limit.Max})
	f.Write([]byte("one\ntwo\nthree\n"))
	f.Write([]byte("four\n"))
	f.queue.Flush()
	errFree := syscall.Setrlimit(syscall.RLIMIT_FSIZE, &limit)
	f.Write([]byte("five\n"))
	f.queue.Flush()
	text, err := os.ReadFile(path)
	if err := errors.Join(errFill, errFree, err); err != nil || string(text) != "one\ntw\nfive\n" || f.Lost() != 3 {
		t.Errorf("%q; %d lost: %v", text, f.Lost(), err)
	}
}

func TestStalledDiskBlocksNoCallerAndCountsWhatItLoses(t *testing.T) {
	path := filepath.Join(t.TempDir(), "pipe")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	reader, err := os.OpenFile(path, os.O_RDWR, 0) // which does not wait for a writer
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	q := New(path)
	if err := q.Open(); err != nil {
		t.Fatal(err)
	}
	defer q.Close()
	line := []byte(strings.Repeat("x", 1023) + "\n")
	lines := 3 * bounded.MaxQueued / len(line)
	for range lines {
		q.Write(line)
	}
	kept := lines - int(q.Lost())
	written := make([]byte, kept*len(line))
	_ = reader.SetReadDeadline(time.Now().Add(time.Minute)) // the test's own timeout remains
	if _, err := io.ReadFull(reader, written); err != nil || kept == lines || !bytes.Equal(written, bytes.Repeat(line, kept)) {
		t.Errorf("%d of %d lines were kept: %v", kept, lines, err)
	}
}

func TestPipeWithoutAReaderIsAnError(t *testing.T) {
	path := filepath.Join(t.TempDir(), "pipe")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	f := New(path)
	for _, err := range []error{f.Open(), f.Reopen()} {
		if err == nil || !strings.Contains(err.Error(), "has no reader") {
			t.Errorf("got %v", err)
		}
	}
}
