package disktest

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/disk"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
)

// Dir is one process's handle to a Disk. It mirrors the methods of disk.Dir. Its fields are immutable.
type Dir struct {
	disk      *Disk
	dead      chan struct{} // closed by Kill or Close
	writeLock chan struct{} // serializes writes; a channel, because it is held during the sync delay
}

// read calls fn under the disk's lock, or returns ErrKilled if the process has ended.
func (f *Dir) read(fn func(*content) error) error {
	f.disk.mu.Lock()
	defer f.disk.mu.Unlock()
	if f.disk.mu.dir != f {
		return ErrKilled
	}
	return fn(&f.disk.mu.content)
}

// write is like read, but first waits for earlier writes and the sync delay. With needsSpace, it fails on a
// full disk.
func (f *Dir) write(needsSpace bool, fn func(*content) error) error {
	select {
	case f.writeLock <- struct{}{}:
	case <-f.dead:
		return ErrKilled
	}
	defer func() { <-f.writeLock }()
	d := f.disk
	d.mu.Lock()
	delay, hung, alive := d.mu.syncDelay, d.mu.hung, d.mu.dir == f
	d.mu.Unlock()
	if !alive {
		return ErrKilled
	}
	if hung != nil {
		select {
		case <-hung:
		case <-f.dead:
		}
	}
	if delay > 0 {
		t := time.NewTimer(delay)
		defer t.Stop()
		select {
		case <-t.C:
		case <-f.dead:
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case d.mu.dir != f:
		return f.interruptedLocked(delay, fn)
	case d.mu.full && needsSpace:
		return errFull{}
	}
	return d.putLocked(fn)
}

// interruptedLocked decides whether a write that Kill interrupted survives. The write is lost if a new process
// has opened the disk, because it must not take effect after that process has started.
func (f *Dir) interruptedLocked(delay time.Duration, fn func(*content) error) error {
	d := f.disk
	if delay == 0 || d.mu.dir != nil || d.mu.lying || d.mu.full || d.mu.rng.IntN(2) == 0 {
		d.mu.stats.Lost++
		return ErrKilled
	}
	d.mu.stats.Kept++
	_ = d.putLocked(fn)
	return ErrKilled
}

func (d *Disk) putLocked(fn func(*content) error) error {
	if d.mu.lying && d.mu.synced == nil {
		d.mu.synced = d.mu.content.clone()
	}
	d.mu.stats.Writes++
	return fn(&d.mu.content)
}

// Identity mirrors disk.Dir.Identity.
func (f *Dir) Identity() (id disk.Identity) {
	f.disk.mu.Lock()
	defer f.disk.mu.Unlock()
	return f.disk.mu.id
}

// SetName mirrors disk.Dir.SetName.
func (f *Dir) SetName(name string) error {
	return f.write(false, func(c *content) error { return setOnce(&c.id.Name, name) })
}

// SetClusterID mirrors disk.Dir.SetClusterID.
func (f *Dir) SetClusterID(id string) error {
	return f.write(false, func(c *content) error { return setOnce(&c.id.ClusterID, id) })
}

func setOnce(v *string, to string) error {
	if *v != "" && *v != to {
		return fmt.Errorf("memory disk: %w: %q, not %q", disk.ErrOtherNode, *v, to)
	}
	*v = to
	return nil
}

// Stores mirrors disk.Dir.Stores.
func (f *Dir) Stores() (raftlog.Stores, error) {
	used := f.HasData()
	err := f.write(false, func(c *content) error {
		c.id.HasLog = true
		if !used {
			c.id.Name, c.id.ClusterID = "", ""
		}
		return nil
	})
	if err != nil {
		return raftlog.Stores{}, err
	}
	return raftlog.Stores{Log: logStore{f}, Stable: stableStore{f}, Snapshots: snapshotStore{f}}, nil
}

// HasData mirrors disk.Dir.HasData.
func (f *Dir) HasData() bool {
	has, err := raft.HasExistingState(logStore{f}, stableStore{f}, snapshotStore{f})
	return err == nil && has
}

// LowSpace mirrors disk.Dir.LowSpace.
func (f *Dir) LowSpace() bool {
	f.disk.mu.Lock()
	defer f.disk.mu.Unlock()
	return f.disk.mu.low || f.disk.mu.full
}

// Peers mirrors disk.Dir.Peers.
func (f *Dir) Peers() (addrs []string) {
	_ = f.read(func(c *content) error { addrs = slices.Clone(c.peers); return nil })
	return addrs
}

// SavePeers mirrors disk.Dir.SavePeers.
func (f *Dir) SavePeers(addrs []string) error {
	return f.write(true, func(c *content) error { c.peers = slices.Clone(addrs); return nil })
}

// Run blocks until ctx is done. Unlike a real directory, the fake has no free space to poll.
func (f *Dir) Run(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

// Close simulates a clean shutdown, after which all writes are durable, even on a lying disk.
func (f *Dir) Close() error {
	d := f.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.dir == f {
		d.mu.dir, d.mu.synced = nil, nil
		close(f.dead)
	}
	return nil
}
