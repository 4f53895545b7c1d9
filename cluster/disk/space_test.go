package disk

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// failingStore is a store whose writes can be made to fail, as on a full disk. Stored data stays readable.
type failingStore struct {
	store
	mu struct {
		sync.Mutex
		err    error
		writes int
	}
}

func (f *failingStore) fail(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.err = err
}

func (f *failingStore) write() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.writes++
	return f.mu.err
}

func (f *failingStore) StoreLogs(l []*raft.Log) error {
	if err := f.write(); err != nil {
		return err
	}
	return f.store.StoreLogs(l)
}

func (f *failingStore) DeleteRange(a, b uint64) error {
	if err := f.write(); err != nil {
		return err
	}
	return f.store.DeleteRange(a, b)
}

func (f *failingStore) Set(k, v []byte) error {
	if err := f.write(); err != nil {
		return err
	}
	return f.store.Set(k, v)
}

func (f *failingStore) SetUint64(k []byte, v uint64) error {
	if err := f.write(); err != nil {
		return err
	}
	return f.store.SetUint64(k, v)
}

// guardOverFailingStore returns a guard that wraps a failingStore, in a directory that has a ballast.
func guardOverFailingStore(t *testing.T) (*Dir, *guard, *failingStore) {
	t.Helper()
	f := mustOpen(t, smallConfig(t.TempDir()))
	s := &failingStore{store: raft.NewInmemStore()}
	return f, &guard{dir: f, bolt: s}, s
}

func ballastSize(t *testing.T, f *Dir) int64 {
	t.Helper()
	st, err := os.Stat(f.path(ballastFile))
	if errors.Is(err, os.ErrNotExist) {
		return 0
	}
	if err != nil {
		t.Fatal(err)
	}
	return st.Size()
}

func TestFullDiskUsesBallastForTerm(t *testing.T) {
	for name, write := range map[string]func(*guard) error{
		"term":    func(g *guard) error { return g.SetUint64([]byte("CurrentTerm"), 9) },
		"vote":    func(g *guard) error { return g.Set([]byte("LastVoteCand"), []byte("x")) },
		"compact": func(g *guard) error { return g.DeleteRange(1, 2) },
	} {
		t.Run(name, func(t *testing.T) {
			f, g, s := guardOverFailingStore(t)
			if got := ballastSize(t, f); got != 64<<10 {
				t.Fatalf("ballast of %d bytes", got)
			}
			s.fail(syscall.ENOSPC)
			wantOperatorError(t, g.StoreLogs(entries(1, 2)), ErrNoSpace, f.Dir(), "Free disk space")
			if ballastSize(t, f) == 0 {
				t.Fatal("the ballast was given up for an entry")
			}
			// The disk is still full after the ballast is released, so the write fails after one retry.
			before := s.mu.writes
			wantOperatorError(t, write(g), ErrNoSpace, f.Dir())
			if ballastSize(t, f) != 0 || s.mu.writes != before+2 {
				t.Errorf("ballast %d, %d writes", ballastSize(t, f), s.mu.writes-before)
			}
			if wantOperatorError(t, write(g), ErrNoSpace); s.mu.writes != before+3 {
				t.Error("tried again without a ballast")
			}
		})
		t.Run(name+", with room for it", func(t *testing.T) {
			f, g, s := guardOverFailingStore(t)
			s.mu.err = syscall.EDQUOT
			g.bolt = &fullUntilBallastGone{failingStore: s, ballast: f.path(ballastFile)}
			if err := write(g); err != nil {
				t.Errorf("the ballast did not help: %v", err)
			}
		})
	}
	t.Run("another error", func(t *testing.T) {
		f, g, s := guardOverFailingStore(t)
		s.fail(syscall.EIO)
		for _, err := range []error{g.SetUint64([]byte("a"), 1), g.StoreLog(entries(1, 1)[0])} {
			if !errors.Is(err, syscall.EIO) || errors.Is(err, ErrNoSpace) || !strings.Contains(err.Error(), f.path(logFile)) {
				t.Errorf("error %v", err)
			}
		}
		if ballastSize(t, f) == 0 {
			t.Error("the ballast was given up for another error")
		}
	})
}

// fullUntilBallastGone fails writes for as long as the ballast file exists.
type fullUntilBallastGone struct {
	*failingStore
	ballast string
}

func (w *fullUntilBallastGone) check() {
	if _, err := os.Stat(w.ballast); err != nil {
		w.fail(nil)
	}
}

func (w *fullUntilBallastGone) Set(k, v []byte) error { w.check(); return w.failingStore.Set(k, v) }
func (w *fullUntilBallastGone) SetUint64(k []byte, v uint64) error {
	w.check()
	return w.failingStore.SetUint64(k, v)
}
func (w *fullUntilBallastGone) DeleteRange(a, b uint64) error {
	w.check()
	return w.failingStore.DeleteRange(a, b)
}

func TestLowSpaceAndReserve(t *testing.T) {
	var free atomic.Int64
	free.Store(1000 * mib)
	cfg := Config{Dir: t.TempDir(), Ballast: mib, free: func(string) (int64, error) { return free.Load(), nil }}
	f := mustOpen(t, cfg)
	s := mustStores(t, f)
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		defer cancel()
		go func() { done <- f.Run(ctx) }()
		at := func(bytes int64, low bool) {
			t.Helper()
			free.Store(bytes)
			time.Sleep(3 * time.Second)
			if f.LowSpace() != low || f.FreeSpace() != bytes {
				t.Errorf("with %d bytes: low space %v, free %d", bytes, f.LowSpace(), f.FreeSpace())
			}
		}
		at(1000*mib, false)
		at(256*mib, false)
		at(256*mib-1, true)
		at(300*mib, true) // still below LowAbove
		at(320*mib, false)
		at(300*mib, false)
		if fits, large := f.CheckSpace(236*mib), f.CheckSpace(236*mib+1); fits != nil || !errors.Is(large, ErrNoSpace) {
			t.Errorf("a write that leaves 64 MiB: %v; a larger one: %v", fits, large)
		}
		at(10*mib, true)
		wantOperatorError(t, s.Log.StoreLogs(entries(1, 1)), ErrNoSpace, "reserved for the Raft term")
		if err := s.Stable.SetUint64([]byte("CurrentTerm"), 3); err != nil {
			t.Errorf("term: %v", err)
		}
		if _, err := s.Snapshots.Create(raft.SnapshotVersionMax, 1, 1, raft.Configuration{}, 1, nil); !errors.Is(err, ErrNoSpace) || !s.Log.Full() {
			t.Errorf("a snapshot on a full disk: %v", err)
		}
		terms := 0
		for f.shrinkBallast() {
			terms++
		}
		if terms != mib/ballastSlice {
			t.Errorf("the ballast lasted for %d terms", terms)
		}
		at(33*mib, true)
		if ballastSize(t, f) != 0 {
			t.Error("the ballast took the last of the space")
		}
		at(34*mib, true)
		if ballastSize(t, f) != mib {
			t.Error("the ballast did not come back")
		}
		if err := s.Log.StoreLogs(entries(1, 1)); err != nil {
			t.Errorf("entry with 34 MiB: %v", err)
		}
		cancel()
		if err := <-done; !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
	})
}

// A failure to measure the free space does not count as a low or full disk.
func TestFreeSpaceUnknown(t *testing.T) {
	cfg := smallConfig(t.TempDir())
	cfg.Reserve = mib
	cfg.free = func(string) (int64, error) { return 0, syscall.EIO }
	f := mustOpen(t, cfg)
	if f.LowSpace() || f.onlyReserveLeft() {
		t.Error("an error is low space")
	}
	if free, err := freeSpace(cfg.Dir); err != nil || free <= 0 {
		t.Errorf("free space here: %d, %v", free, err)
	}
}

// mountDisk mounts a file system in memory. If the process may not mount, it runs the test again in a user
// namespace, and reports false.
func mountDisk(t *testing.T, kind, options string) (dir string, ok bool) {
	t.Helper()
	testtier.System.Require(t)
	dir = t.TempDir()
	if err := unix.Mount(kind, dir, kind, 0, options); err != nil {
		if os.Getenv("KVCLUSTER_TEST_IN_NAMESPACE") != "" {
			t.Fatalf("mount in a user namespace: %v", err)
		}
		again := exec.Command("unshare", "--map-root-user", "--mount", os.Args[0], "-test.run=^"+t.Name()+"$")
		again.Env = append(os.Environ(), "KVCLUSTER_TEST_IN_NAMESPACE=1")
		if out, err := again.CombinedOutput(); err != nil {
			t.Fatalf("this test needs root or user namespaces: %v\n%s", err, out)
		}
		return "", false
	}
	t.Cleanup(func() {
		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	return dir, true
}

func TestDiskWithoutASizeIsNotFull(t *testing.T) {
	for kind, options := range map[string]string{"ramfs": "", "tmpfs": "size=0"} {
		mount, ok := mountDisk(t, kind, options)
		if !ok {
			return
		}
		if f := mustOpen(t, Config{Dir: filepath.Join(mount, "data")}); f.LowSpace() {
			t.Errorf("%s is low on space", kind)
		}
	}
}

func TestRealFullDisk(t *testing.T) {
	mount, ok := mountDisk(t, "tmpfs", "size=1m")
	if !ok {
		return
	}
	cfg := smallConfig(filepath.Join(mount, "data"))
	cfg.Ballast = 128 << 10
	f := mustOpen(t, cfg)
	s := mustStores(t, f)
	others := filepath.Join(mount, "others")
	fillUp := func() {
		t.Helper()
		file, err := os.OpenFile(others, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
		if err != nil {
			t.Fatal(err)
		}
		for err == nil {
			_, err = file.Write(make([]byte, 4096))
		}
		if file.Close(); !noSpace(err) {
			t.Fatal(err)
		}
	}
	if err := s.Log.StoreLogs(entries(1, 100)); err != nil {
		t.Fatal(err)
	}
	fillUp()
	last := uint64(100) // bbolt still has free pages for a few more entries
	for ; last < 10000; last++ {
		if err := s.Log.StoreLogs(entries(last+1, last+1)); err != nil {
			wantOperatorError(t, err, ErrNoSpace, cfg.Dir, "Free disk space")
			break
		}
	}
	// Terms and votes can still be written long after entries are refused.
	for i := range uint64(20) {
		if err := s.Stable.SetUint64([]byte("CurrentTerm"), 10+i); err != nil {
			t.Fatalf("term %d on a full disk: %v", 10+i, err)
		}
		if err := s.Stable.Set([]byte{'k', byte(i)}, make([]byte, 3000)); err != nil {
			t.Fatalf("value %d on a full disk: %v", i, err)
		}
	}
	if ballastSize(t, f) != 0 {
		t.Error("all that fitted without the ballast: the test tests nothing")
	}
	mustClose(t, f)
	fillUp()
	_, err := OpenConfig(cfg)
	wantOperatorError(t, err, ErrNoSpace, cfg.Dir)
	if err := os.Remove(others); err != nil {
		t.Fatal(err)
	}
	f = mustOpen(t, cfg)
	if ballastSize(t, f) == 0 {
		t.Error("no new ballast")
	}
	s = mustStores(t, f)
	if got, err := s.Log.LastIndex(); err != nil || got != last {
		t.Errorf("last entry %d (%v), want %d", got, err, last)
	}
	if term, err := s.Stable.GetUint64([]byte("CurrentTerm")); err != nil || term != 29 {
		t.Errorf("term %d, %v", term, err)
	}
}

// asUnprivileged runs fn on a thread without capabilities. Unlike a change of user, that also works in a user
// namespace with a single ID.
func asUnprivileged(t *testing.T, fn func()) {
	t.Helper()
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
		var none [2]unix.CapUserData
		if err := unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &none[0]); err != nil {
			t.Error(err)
			return
		}
		fn()
	}()
	<-done
}

func TestReadOnlyDir(t *testing.T) {
	top := t.TempDir()
	locked := filepath.Join(top, "locked")
	if err := os.Mkdir(locked, 0o555); err != nil {
		t.Fatal(err)
	}
	used := usedDir(t).Dir
	if err := os.Chmod(used, 0o555); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.Chmod(used, 0o755) })
	for name, dir := range map[string]string{"cannot be made": filepath.Join(locked, "data"), "empty": locked, "used": used} {
		t.Run(name, func(t *testing.T) {
			asUnprivileged(t, func() {
				_, err := OpenConfig(smallConfig(dir))
				wantReadOnly(t, err, dir)
			})
		})
	}
}

func TestReadOnlyMount(t *testing.T) {
	mount, ok := mountDisk(t, "tmpfs", "size=1m")
	if !ok {
		return
	}
	cfg := smallConfig(filepath.Join(mount, "data"))
	mustClose(t, mustOpen(t, cfg))
	if err := unix.Mount("", mount, "", unix.MS_REMOUNT|unix.MS_RDONLY, ""); err != nil {
		t.Fatal(err)
	}
	_, err := OpenConfig(cfg)
	wantReadOnly(t, err, cfg.Dir)
	_, err = OpenConfig(smallConfig(filepath.Join(mount, "another")))
	wantReadOnly(t, err, "another")
}

// wantReadOnly does not call t.Fatal, because it may run outside the test's goroutine.
func wantReadOnly(t *testing.T, err error, dir string) {
	t.Helper()
	if !errors.Is(err, ErrReadOnly) || !strings.Contains(err.Error(), dir) || !strings.HasSuffix(err.Error(), "or choose another --data.") {
		t.Errorf("error is %v", err)
	}
}
