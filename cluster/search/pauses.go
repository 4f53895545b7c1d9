package search

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// SlowHandover ends the entry of Completeness.Missing for a rank whose handover exceeds maxPause.
const SlowHandover = "its stream is paused by a slow handover"

// maxPause is the staleness bound of 250 ms, less the time for a Raft commit to reach a node.
const maxPause = 200 * time.Millisecond

// pause is a handover that may have stopped its stream. Each node times it with its own clock, so
// the mark needs neither a quorum nor either end of the handover.
type pause struct {
	source   catalog.Source // the stream being handed over
	released bool           // the outgoing node has released the stream
	since    time.Time      // when the handover passed the offer, as far as this node can tell
	until    time.Time      // when the mark expires after a withdrawn offer; zero while the handover lasts
}

// pauseKey needs the source, because offers in one Raft entry share their ID.
type pauseKey struct{ source, handover uint64 }

func (p pause) over(now time.Time) bool { return !p.until.IsZero() && now.After(p.until) }

func (p pause) slow(now time.Time, g indexer.GroupID) bool {
	return now.Sub(p.since) > maxPause && !p.over(now) && p.source.Group.ID == uint32(g)
}

// NoteView follows the log. It must be given every view, from one goroutine at a time.
func (s *Search) NoteView(v *state.View) {
	s.timePauses(v)
	s.tops.noteHandovers(v, s.lease.now())
	s.dropRemovedPeers(v)
	s.tables.dropRemovedGroups(v)
	s.horizon.Store(new(s.horizon.Load().next(v)))
}

func (s *Search) timePauses(v *state.View) {
	var before map[pauseKey]pause
	if p := s.pauses.Load(); p != nil {
		before = *p
	} else if len(v.Handovers()) == 0 {
		return
	}
	now := time.Now()
	began := now
	if s.lease.expired() { // a new handover may have begun at any time since the last proof
		began = now.Add(-s.lease.age(latest))
	}
	next := map[pauseKey]pause{}
	for _, id := range v.Handovers() {
		if h := v.Assignment(id).Handover; h.Step != state.HandoverOffer {
			key := pauseKey{id, h.ID}
			p, known := before[key]
			if !known {
				p.since = began
			}
			p.source, _ = v.Catalog.Source(id)
			p.released = h.Released()
			next[key] = p
		}
	}
	for key, p := range before {
		if _, lasts := next[key]; lasts || p.released || p.over(now) {
			continue
		}
		// After a withdrawn offer the outgoing node has yet to apply what it buffered.
		if p.until.IsZero() && now.Sub(p.since) > maxPause {
			p.until = now.Add(maxPause)
		}
		if !p.until.IsZero() {
			next[key] = p
		}
	}
	s.pauses.Store(&next)
}

// addPaused records the ranks of slow handovers, whether or not they are credited: a paused stream also
// withholds stores. It must precede the read, because the handover may end before the response.
func (l *shortfall) addPaused(x *Searcher) {
	x.paused = false
	all := x.s.pauses.Load()
	if all == nil {
		return
	}
	now := time.Now()
	anyActive := false
	for _, p := range *all {
		if p.over(now) {
			continue
		}
		anyActive = true
		if !p.slow(now, x.req.query.Group) {
			continue
		}
		// Hundreds of streams leave a full node at once, and it has no CPU to look up those that are only counted.
		concernsAllSlots := x.req.kind != kindExplain
		if l.full() && concernsAllSlots {
			l.moreRanks += len(p.source.Ranks)
			continue
		}
		for _, r := range p.source.Ranks {
			if x.s.credits(&x.req, r) {
				x.paused = true
				l.add(missingRank{cause: paused, worker: r.Worker, rank: r.Rank})
			}
		}
	}
	if !anyActive {
		x.s.pauses.CompareAndSwap(all, nil)
	}
}

// credits reports whether a read can credit a rank of its group.
func (s *Search) credits(q *readRequest, r catalog.Rank) bool {
	return r.Condition != catalog.Dead && q.concerns(indexer.Slot(r.Slot)) && !s.deps.View().Catalog.Joining(uint32(q.query.Group), r.Slot)
}

// anyPaused is addPaused at an owner, whose requester may not have seen the handover.
func (s *Search) anyPaused(q *readRequest) bool {
	all := s.pauses.Load()
	if all == nil {
		return false
	}
	now := time.Now()
	for _, p := range *all {
		if p.slow(now, q.query.Group) && slices.ContainsFunc(p.source.Ranks, func(r catalog.Rank) bool { return s.credits(q, r) }) {
			return true
		}
	}
	return false
}
