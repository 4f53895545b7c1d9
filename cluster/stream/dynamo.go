package stream

import (
	"time"

	"github.com/kvcluster/kvcluster/indexer/budget"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/indexer/ingest/dump"
)

// No loss is permanent if the engine can dump its cache. If its recovery fails, or a memory limit drops its blocks,
// the stream stays live and fetches a dump later.

const (
	// Dynamo's own indexer makes dumpAttempts attempts of dumpTimeout each.
	dumpTimeout  = 30 * time.Second
	dumpAttempts = 8
	// refillsPerTick limits a loop's requests for dropped blocks, so that few are open when the memory runs out.
	refillsPerTick = 8
)

// fetchState is a stream's record of its requests for dumps.
type fetchState struct {
	at       time.Time     // earliest time of the next one; zero = not scheduled
	last     time.Time     // of the latest one
	wait     time.Duration // backoff
	failures int           // in a row, without refusals by a busy engine
	size     uint64        // expected blocks in the next dump; 0 = unknown
}

// wantsDump reports whether the index differs from a cache that the engine can dump.
func (st *stream) wantsDump() bool {
	return st.src.dumps() && (st.NeedsDump() || st.src.sole.Lacks)
}

// awaitsDump reports whether the stream is live, but still expects a dump for batches that it has missed.
func (st *stream) awaitsDump() bool {
	if !st.src.dumps() || st.fetch.failures >= dumpAttempts {
		return false
	}
	return st.Phase.Current() && st.NeedsDump()
}

func (s *source) dumps() bool { return s.kind.Dumps() && s.spec.ReplayEndpoint != "" && s.sole != nil }

// tickFetch requests a dump for a live stream that wants one. The delays double up to RetryMax.
func (st *stream) tickFetch(now time.Time) {
	f := &st.fetch
	l := st.src.loop
	switch {
	case f.at.IsZero():
		if now.Sub(f.last) > dumpAttempts*dumpTimeout {
			f.wait = 0
		}
		f.wait = min(max(2*f.wait, l.cfg.RestartBackoff), l.cfg.RetryMax)
		f.at = now.Add(l.jitter(f.wait))
	case now.Before(f.at):
	case st.NeedsDump() || st.mayRefill(now):
		l.probes++
		f.at = time.Time{}
		f.last = now
		refills := !st.NeedsDump()
		st.do(st.Become(ingest.EventFetched))
		if st.rep != nil {
			st.rep.refills = refills
		}
	default:
		f.at = now.Add(l.jitter(l.cfg.RestartBackoff))
	}
}

// mayRefill reports whether dropped blocks can be requested now. Every other replay goes first.
func (st *stream) mayRefill(now time.Time) bool {
	l := st.src.loop
	headroom := l.headroom(now)
	if l.probes >= refillsPerTick || len(l.replays.waiting) > 0 || len(l.loader.queue) >= refillsPerTick {
		return false
	}
	size, lacking := st.lacking()
	if headroom.Invites(size, lacking) {
		return true
	}
	return st.src.sole.heal.Demand.Shared() && now.Sub(st.fetch.last) >= dump.DemandEvery && headroom.GrantsDemand(size)
}

// lacking estimates the blocks of the engine, and how many of them the index lacks.
func (st *stream) lacking() (size, lacking uint64) {
	var mapped uint64
	if tr := st.src.sole.Tr; tr != nil {
		mapped = tr.Stats().Mapped
	}
	size = max(st.fetch.size, mapped)
	return size, size - mapped
}

// headroom returns the current memory of this node and the other owners.
func (l *loop) headroom(now time.Time) *dump.Headroom {
	var owners []budget.Usage
	known := true
	if l.m.deps.OwnersUsage != nil {
		owners, known = l.m.deps.OwnersUsage()
	}
	l.loader.headroom.Observe(now, l.m.Usage(), owners, known)
	return &l.loader.headroom
}

// admitFetched adds the batches to a dump that the stream has applied since. It returns false if some are missing,
// or if the dump is only for dropped blocks that neither fit nor are in demand.
func (r *replay) admitFetched(now time.Time) bool {
	st := r.st
	d := r.load
	expected := st.fetch.size
	for r.applied.len() > 0 {
		if in := r.applied.pop(); in.Seq == d.Seq+1 {
			b, err := st.src.decode(in.rawBatch, nil)
			if err != nil { // unexpected: it was decoded before
				return false
			}
			b.Skipped = event.SkipCounts{} // counted already
			d.cache.Add(b)
			d.rawBatch = rawBatch{Seq: in.Seq, Digest: in.Digest}
		}
	}
	st.fetch.size = d.cache.Blocks()
	if st.Cursor.Set && d.Seq < st.Cursor.Seq {
		st.src.fail("the dump from %s lacks events %d to %d; it is requested again", st.src.spec.ReplayEndpoint, d.Seq+1, st.Cursor.Seq)
		return false
	}
	_, lacking := st.lacking()
	if st.NeedsDump() || d.cache.Omitted == 0 && st.src.loop.headroom(now).Fits(lacking) {
		return true
	}
	if demand := st.src.sole.heal.Demand; demand.Shared() && d.cache.Omitted == 0 {
		if d.Seq != st.Cursor.Seq {
			return false // the stream would skip to the dump, and lose the other stores on the way
		}
		d.cache.Restrict(demand)
		d.restricted = true
		st.fetch.wait = 0 // the backoff is for dumps that bring nothing
		return true
	}
	st.fetch.size = max(st.fetch.size, expected+expected/16) // the next request needs more free memory than this one had
	return false
}

// fetchFailed counts a failed request. In the end, a gap that no dump has closed is a loss.
func (st *stream) fetchFailed() {
	st.fetch.failures++
	if st.Gapped && st.fetch.failures >= dumpAttempts {
		st.do(st.Clear(st.facts(), ingest.CauseGap, 0, "events are missing, and %d requests for a dump have failed", dumpAttempts))
	}
}

// acceptRun activates the inherited slots of a source that is one engine run, without their proof batch.
func (st *stream) acceptRun() {
	for _, sl := range st.slots {
		if p := sl.adoption.proof; p.Set {
			st.verify(p.Seq, p.Digest)
		}
	}
}
