package raftlog

import (
	"cmp"
	"errors"
	"slices"
	"sync"

	"github.com/hashicorp/raft"
)

// tail is a log store that keeps a truncated suffix readable until new entries have replaced it.
//
// A follower with conflicting entries deletes them and then stores the leader's. If that write fails on a full
// disk, Raft still believes that the deleted entries exist (v1.8.0; a comment in appendEntries notes this).
// It would then fail to read them and never follow the log again, even after space is freed. tail keeps them
// in memory until a write succeeds. A process that restarts before that sees the truncated log on disk.
type tail struct {
	raft.LogStore
	mu struct { // never held during disk I/O
		sync.Mutex
		dropped []*raft.Log // the truncated suffix, by index; never modified in place; with the stored entries it forms the whole log
	}
}

// dropped returns the truncated entries that have not been replaced yet.
func (t *tail) dropped() []*raft.Log {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.dropped
}

// find returns the position of the first entry at or after index, and whether it has exactly that index.
func find(logs []*raft.Log, index uint64) (int, bool) {
	return slices.BinarySearchFunc(logs, index, func(l *raft.Log, index uint64) int { return cmp.Compare(l.Index, index) })
}

// FirstIndex implements raft.LogStore.
func (t *tail) FirstIndex() (uint64, error) {
	first, err := t.LogStore.FirstIndex()
	if dropped := t.dropped(); err == nil && first == 0 && len(dropped) > 0 {
		first = dropped[0].Index
	}
	return first, err
}

// LastIndex implements raft.LogStore.
func (t *tail) LastIndex() (uint64, error) {
	if dropped := t.dropped(); len(dropped) > 0 {
		return dropped[len(dropped)-1].Index, nil
	}
	return t.LogStore.LastIndex()
}

// GetLog implements raft.LogStore.
func (t *tail) GetLog(index uint64, log *raft.Log) error {
	err := t.LogStore.GetLog(index, log)
	if !errors.Is(err, raft.ErrLogNotFound) {
		return err
	}
	dropped := t.dropped()
	if i, ok := find(dropped, index); ok {
		*log = *dropped[i]
		return nil
	}
	return err
}

// StoreLog implements raft.LogStore.
func (t *tail) StoreLog(log *raft.Log) error { return t.StoreLogs([]*raft.Log{log}) }

// StoreLogs implements raft.LogStore. Truncated entries that precede the new ones are still part of Raft's log,
// so they are stored again.
func (t *tail) StoreLogs(logs []*raft.Log) error {
	if dropped := t.dropped(); len(dropped) > 0 && len(logs) > 0 {
		before, _ := find(dropped, logs[0].Index)
		logs = slices.Concat(dropped[:before], logs)
	}
	if err := t.LogStore.StoreLogs(logs); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.dropped = nil
	return nil
}

// DeleteRange implements raft.LogStore. A deleted suffix is kept in memory. A deleted prefix is not, because
// a snapshot covers it. Raft may delete a prefix concurrently with StoreLogs.
func (t *tail) DeleteRange(first, last uint64) error {
	begin, err := t.FirstIndex()
	if err != nil {
		return err
	}
	var end []*raft.Log
	for i := first; i <= last && first > begin; i++ {
		var l raft.Log
		if err := t.GetLog(i, &l); err != nil {
			return err
		}
		end = append(end, &l)
	}
	if err := t.LogStore.DeleteRange(first, last); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if first > begin {
		before, _ := find(t.mu.dropped, first)
		t.mu.dropped = slices.Concat(t.mu.dropped[:before], end)
	} else {
		upTo, _ := find(t.mu.dropped, last+1)
		t.mu.dropped = t.mu.dropped[upTo:]
	}
	return nil
}
