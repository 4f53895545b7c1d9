package raftlog

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// fillableStore fails appends while full is set. Deletions always succeed. It does not report that it is full.
type fillableStore struct {
	LogStore
	full atomic.Bool
}

var errDiskFull = errors.New("no room")

func (s *fillableStore) StoreLogs(logs []*raft.Log) error {
	if s.full.Load() {
		return errDiskFull
	}
	return s.LogStore.StoreLogs(logs)
}

func (s *fillableStore) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

// A server whose disk is full when it must replace conflicting entries follows the log again once space is
// freed.
func TestNoSpaceToReplace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		disk := &fillableStore{LogStore: newLogStore()}
		r.store["a"] = Stores{Log: disk, Stable: raft.NewInmemStore(), Snapshots: raft.NewInmemSnapshotStore()}
		for _, id := range []raft.ServerID{"a", "b", "c"} {
			r.start(id)
		}
		defer r.close()
		r.bootstrap()

		r.isolate("a")
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		for i := range 3 {
			if _, err := r.logs["a"].Propose(ctx, register(10+i)); err == nil {
				t.Fatal("a leader that is cut off has decided something")
			}
		}
		time.Sleep(5 * time.Second)
		r.propose("b", register(20))
		disk.full.Store(true)
		r.heal("a")
		time.Sleep(5 * time.Second)
		disk.full.Store(false)
		time.Sleep(30 * time.Second)
		if got := r.workers("a"); got != 1 {
			t.Errorf("a sees %d workers, its log ends at %d, that of b at %d", got, r.logs["a"].LastIndex(), r.logs["b"].LastIndex())
		}
	})
}

// After any sequence of truncations and failed appends, tail returns the entries that Raft expects. After a
// successful append, all of them are on disk.
func TestTail(t *testing.T) {
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 1))
		disk := &fillableStore{LogStore: newLogStore()}
		log := &tail{LogStore: disk}
		first, terms := uint64(1), map[uint64]uint64{1: 1} // the log that Raft expects; its first entry is only ever removed by compaction
		last := uint64(1)
		if err := log.StoreLog(&raft.Log{Index: 1, Term: 1}); err != nil {
			t.Fatal(err)
		}
		for term := uint64(2); term < 60; term++ {
			if rng.IntN(8) == 0 && last > first {
				upTo := first + rng.Uint64N(last-first)
				if err := log.DeleteRange(first, upTo); err != nil {
					t.Fatal(err)
				}
				first = upTo + 1
			}
			from := first + 1 + rng.Uint64N(last-first+1)
			if from <= last {
				if err := log.DeleteRange(from, last); err != nil {
					t.Fatal(err)
				}
			}
			var entries []*raft.Log
			for i := range 1 + rng.Uint64N(4) {
				entries = append(entries, &raft.Log{Index: from + i, Term: term})
			}
			disk.full.Store(rng.IntN(2) == 0)
			if err := log.StoreLogs(entries); err == nil {
				for _, l := range entries {
					last, terms[l.Index] = l.Index, term
				}
				if got, err := disk.LastIndex(); err != nil || got != last {
					t.Fatalf("seed %d, term %d: the disk ends at %d, %v, want %d", seed, term, got, err, last)
				}
				check(t, disk, first, last, terms)
			}
			check(t, log, first, last, terms)
		}
	}
}

// check compares a log with the terms that its entries should have.
func check(t *testing.T, log raft.LogStore, first, last uint64, terms map[uint64]uint64) {
	t.Helper()
	for i := first; i <= last; i++ {
		var l raft.Log
		if err := log.GetLog(i, &l); err != nil || l.Index != i || l.Term != terms[i] {
			t.Fatalf("entry %d of %d to %d: %+v, %v, want term %d", i, first, last, l, err, terms[i])
		}
	}
	for _, i := range []uint64{first - 1, last + 1} {
		if err := log.GetLog(i, &raft.Log{}); !errors.Is(err, raft.ErrLogNotFound) {
			t.Fatalf("entry %d, beside %d to %d: %v", i, first, last, err)
		}
	}
}
