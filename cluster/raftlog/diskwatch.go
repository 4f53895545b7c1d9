package raftlog

import (
	"errors"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// stalledHeartbeats is the number of heartbeat timeouts after which a write counts as stalled.
const stalledHeartbeats = 2

var errDiskStalled = errors.New("this server's disk makes no progress")

// diskWatch notices a write that does not return. Raft's main goroutine hangs in it, while other goroutines go
// on sending heartbeats. Such a leader would keep its followers and commit nothing.
type diskWatch struct {
	LogStore
	stable raft.StableStore
	after  time.Duration // immutable

	writes     atomic.Int32 // in progress
	progressAt atomic.Pointer[time.Time]
}

// begin records a write, and returns the function that ends it.
func (d *diskWatch) begin() (end func()) {
	if d.writes.Load() == 0 {
		d.progressAt.Store(new(time.Now()))
	}
	d.writes.Add(1)
	return func() {
		d.progressAt.Store(new(time.Now()))
		d.writes.Add(-1)
	}
}

func (d *diskWatch) stalled() bool { return d.stalledFor(0) }

// stalledFor reports whether a write has counted as stalled for the given time.
func (d *diskWatch) stalledFor(least time.Duration) bool {
	return d.writes.Load() > 0 && time.Since(*d.progressAt.Load()) >= d.after+least
}

// StoreLog implements raft.LogStore.
func (d *diskWatch) StoreLog(log *raft.Log) error { return d.StoreLogs([]*raft.Log{log}) }

// StoreLogs implements raft.LogStore.
func (d *diskWatch) StoreLogs(logs []*raft.Log) error {
	defer d.begin()()
	return d.LogStore.StoreLogs(logs)
}

// DeleteRange implements raft.LogStore.
func (d *diskWatch) DeleteRange(first, last uint64) error {
	defer d.begin()()
	return d.LogStore.DeleteRange(first, last)
}

// Set implements raft.StableStore.
func (d *diskWatch) Set(key, value []byte) error {
	defer d.begin()()
	return d.stable.Set(key, value)
}

// SetUint64 implements raft.StableStore.
func (d *diskWatch) SetUint64(key []byte, value uint64) error {
	defer d.begin()()
	return d.stable.SetUint64(key, value)
}

// Get implements raft.StableStore.
func (d *diskWatch) Get(key []byte) ([]byte, error) { return d.stable.Get(key) }

// GetUint64 implements raft.StableStore.
func (d *diskWatch) GetUint64(key []byte) (uint64, error) { return d.stable.GetUint64(key) }

// DiskStalled reports whether a write of the log has made no progress for two heartbeat timeouts. A leader then stops
// its heartbeats, so that the other voters elect a new one.
func (l *Log) DiskStalled() bool { return l.disk.stalled() }
