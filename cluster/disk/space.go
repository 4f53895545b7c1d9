package disk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// space tracks the free space of the directory's disk.
type space struct {
	free    atomic.Int64 // bytes at the last poll
	low     atomic.Bool  // the result of LowSpace
	ballast struct {     // its mutex serializes changes to the ballast file and guards shrunk
		sync.Mutex
		shrunk bool // ballast was released and has not been restored
	}
}

// freeSpace returns the bytes that an unprivileged process may still write.
func freeSpace(dir string) (int64, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, err
	}
	const unlimited = 1 << 62
	if st.Blocks == 0 { // ramfs, tmpfs without a size, and some FUSE file systems
		return unlimited, nil
	}
	return int64(min(uint64(st.Bavail)*uint64(st.Bsize), unlimited)), nil
}

// Run polls the free space and restores the ballast, until ctx is done.
func (f *Dir) Run(ctx context.Context) error {
	t := time.NewTicker(f.cfg.Check)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-t.C:
			f.checkSpace()
			f.ensureBallast()
		}
	}
}

// LowSpace reports whether the disk is so full that this node should not lead.
func (f *Dir) LowSpace() bool { return f.space.low.Load() }

// FreeSpace returns the number of free bytes at the last poll.
func (f *Dir) FreeSpace() int64 { return f.space.free.Load() }

func (f *Dir) checkSpace() {
	free, err := f.cfg.free(f.cfg.Dir)
	if err != nil {
		f.log.Warn("free space cannot be read", "err", err)
		return
	}
	f.space.free.Store(free)
	switch low := f.space.low.Load(); {
	case !low && free < f.cfg.LowBelow:
		f.space.low.Store(true)
		f.log.Warn("disk space is low; this node avoids leadership until space is freed", "free", free, "want", f.cfg.LowAbove)
	case low && free >= f.cfg.LowAbove:
		f.space.low.Store(false)
		f.log.Info("disk space has recovered", "free", free)
	}
}

// onlyReserveLeft measures the free space and reports whether it is below the reserve for terms and votes.
func (f *Dir) onlyReserveLeft() bool {
	if f.cfg.Reserve == 0 {
		return false
	}
	free, err := f.cfg.free(f.cfg.Dir)
	return err == nil && free < f.cfg.Reserve
}

// CheckSpace returns ErrNoSpace if writing n bytes would leave less than twice the reserve. It is for files that
// the node can do without, which must not make Raft refuse entries.
func (f *Dir) CheckSpace(n int) error {
	keep := 2 * f.cfg.Reserve
	if free, err := f.cfg.free(f.cfg.Dir); err == nil && free-int64(n) < keep {
		return fmt.Errorf("%w: the last %d MiB are reserved for Raft; free disk space", ErrNoSpace, keep/mib)
	}
	return nil
}

// ensureBallast rewrites the ballast if it does not have its full size, provided that twice that size is free
// beyond the reserve.
func (f *Dir) ensureBallast() {
	f.space.ballast.Lock()
	defer f.space.ballast.Unlock()
	if st, err := os.Stat(f.path(ballastFile)); err == nil && st.Size() == f.cfg.Ballast || f.cfg.Ballast == 0 {
		return
	}
	if f.space.free.Load() < f.cfg.Reserve+2*f.cfg.Ballast {
		return
	}
	if err := writeBallast(f.path(ballastFile), f.cfg.Ballast); err != nil {
		f.log.Warn("ballast cannot be written", "err", err)
		_ = os.Remove(f.path(ballastFile))
		return
	}
	if f.space.ballast.shrunk {
		f.space.ballast.shrunk = false
		f.log.Info("ballast is in place again")
	}
}

// writeBallast writes nonzero data, because shrinking a sparse file would free no space.
func writeBallast(path string, size int64) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	page := make([]byte, min(size, mib))
	for i := range page {
		page[i] = byte(i*7 + 1)
	}
	for left := size; left > 0 && err == nil; left -= int64(len(page)) {
		_, err = file.Write(page[:min(left, int64(len(page)))])
	}
	if err == nil {
		err = file.Sync()
	}
	return errors.Join(err, file.Close())
}

// ballastSlice is the number of bytes of ballast released at a time. The process that filled the disk may take
// the freed space too, and later terms also need some.
const ballastSlice = 256 << 10

// shrinkBallast releases one slice of the ballast. It reports false if it could release nothing.
func (f *Dir) shrinkBallast() bool {
	f.space.ballast.Lock()
	defer f.space.ballast.Unlock()
	st, err := os.Stat(f.path(ballastFile))
	if err != nil {
		return false
	}
	left := st.Size() - ballastSlice
	if left <= 0 || os.Truncate(f.path(ballastFile), left) != nil {
		if left = 0; os.Remove(f.path(ballastFile)) != nil {
			return false
		}
	}
	f.space.ballast.shrunk = true
	f.log.Error("the disk is full; shrank the ballast file so that Raft can write its term", "bytes_left", left)
	return true
}
