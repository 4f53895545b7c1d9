package ingest

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/indexer/ingest/ancestry"
	"github.com/kvcluster/kvcluster/indexer/ingest/pool"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// A pool can have far more unresolved hashes than the directory can hold, so it cannot request their chains one by one.
// Instead the healer runs a survey: it dumps the engines of the index group one after another, and the pool's slot
// claims the loadable blocks that it finds in each dump. A sample of each dump also shows which of the pool's objects
// the engines use.

const (
	// hurriedDuty replaces dumpDuty during the round after a reload.
	hurriedDuty = 3
	// wantedDelay bounds the delay between dumps while new hashes remain unresolved.
	wantedDelay = time.Second
	// roundDue in survey.left means that the round's engines have yet to be counted.
	roundDue = -1
)

// surveyed is the dump of one engine's slot. engine is the incarnation of that slot.
type surveyed struct {
	*ancestry.Dump
	engine uint64
	sample []uint64 // for pool.Inventory.Witness
}

// survey passes dumps from the healer to one pool's slot, one at a time.
type survey struct {
	wake  func()
	scope ancestry.Scope           // the scope of the pool's blocks
	dump  atomic.Pointer[surveyed] // the dump that the slot has yet to finish; nil = none
	left  atomic.Int64             // engines in the hurried round; 0 = none is in progress
	// gained is set if the slot has claimed blocks from a dump since the latest dump began. wanted is set if the slot
	// has had a reason for another dump since then.
	gained, wanted atomic.Bool
	awaited        atomic.Bool // recent blocks wait for their chains, so only dumpDuty paces the dumps

	// Only the healer uses the fields below.
	turn  int
	soon  int // further dumps that wanted has asked for, so that it reaches every sampled engine
	last  time.Time
	delay time.Duration
}

func (s *survey) take() *surveyed { return s.dump.Load() }
func (s *survey) release()        { s.dump.Store(nil) }
func (s *survey) hurry()          { s.left.Store(roundDue) }

func (s *survey) hurried() bool { return s.left.Load() != 0 || s.dump.Load() != nil }

// due reports whether the healer should dump the next engine now. The delay between dumps grows while they yield
// nothing, and is short while blocks wait for their chains.
func (s *survey) due() bool {
	delay := s.delay
	switch {
	case s.dump.Load() != nil:
		return false
	case s.left.Load() != 0, s.awaited.Load():
		return true
	case s.gained.Load():
		delay = minDumpDelay
	case s.wanted.Load(), s.soon > 0:
		delay = min(delay, wantedDelay)
	}
	return time.Since(s.last) >= delay
}

// surveyEngines serves the pools' surveys.
func (h *Healer) surveyEngines(ctx context.Context, deps HealDeps) {
	for requests := h.next(ctx, h.wake[2]); requests != nil; requests = h.next(ctx, h.wake[2]) {
		for _, r := range requests {
			if r.survey != nil && r.survey.due() {
				h.surveyNext(ctx, deps, r)
			}
		}
	}
}

// surveyNext dumps the next engine for a pool.
func (h *Healer) surveyNext(ctx context.Context, deps HealDeps, r chainRequest) {
	s := r.survey
	began := time.Now()
	s.last = began
	s.delay = min(max(2*s.delay, minDumpDelay), MaxDumpDelay)
	if s.gained.Swap(false) {
		s.delay = minDumpDelay
	}
	engines := slices.DeleteFunc(peersOf(deps.View(), r.profile.Group, r.slot), func(r catalog.Rank) bool { return r.IsPool() })
	s.soon--
	if s.wanted.Swap(false) {
		s.soon = min(len(engines), pool.MaxSamples)
	}
	s.left.CompareAndSwap(roundDue, int64(len(engines)))
	left := s.left.Load()
	if len(engines) > 0 {
		s.turn++
		engine := engines[s.turn%len(engines)]
		dump := h.readDump(ctx, deps, dumpRequest{group: r.profile.Group, rank: engine, deadline: began.Add(dumpTimeout)})
		dump.FindLeaves()
		s.dump.Store(&surveyed{dump, engine.Incarnation, dump.Sample(s.scope, pool.SampleSize)})
	}
	duty := time.Duration(dumpDuty)
	if left > 0 {
		s.left.CompareAndSwap(left, left-1)
		duty = hurriedDuty
	}
	s.wake()
	sleep(ctx, min((duty-1)*time.Since(began), MaxDumpDelay))
}
