package stream

import (
	"time"

	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/indexer/ingest/dump"
)

const (
	// A dump gets dumpAttempts attempts of dumpTimeout each, as in Dynamo's own indexer.
	dumpTimeout  = 30 * time.Second
	dumpAttempts = 8
	// refillsPerTick limits a loop's requests for dropped blocks, so that few are open when the memory runs out.
	refillsPerTick = 8
)

// dumpRecovery is the part of a stream that recovers from dumps, in which a Dynamo worker lists its whole cache.
//
// With dumps, no loss of events is permanent. If a replay fails, or a memory limit drops some of the worker's blocks,
// the stream stays live, and tick requests a dump later. This is called a fetch. A worker may also respond to an
// ordinary replay request with a dump. In both cases receive queues the dump, and applyPiece loads it into the slot.
//
// The stream of any other engine has a nil *dumpRecovery. The methods that allow a nil receiver say so.
type dumpRecovery struct {
	st    *stream // constant
	fetch fetchState

	// These belong to the stream's open replay request, and endRequest resets them.
	refills bool    // the request is only for blocks that a memory limit has dropped
	applied backlog // the live batches that the stream has applied since it began to fetch
	load    *load   // the dump that has arrived; nil = none
}

// fetchState is a stream's record of its requests for dumps.
type fetchState struct {
	at       time.Time     // earliest time of the next request; zero = not scheduled
	last     time.Time     // of the latest request
	wait     time.Duration // backoff
	failures int           // consecutive ones, not counting refusals by a busy worker
	size     uint64        // expected blocks in the next dump; 0 = unknown
}

// newDumpRecovery returns nil unless the stream's kind has dumps.
func newDumpRecovery(st *stream) *dumpRecovery {
	if !st.src.kind.Dumps() {
		return nil
	}
	return &dumpRecovery{st: st, applied: st.src.loop.newBacklog()}
}

// available reports whether the stream can request a dump now. d may be nil.
func (d *dumpRecovery) available() bool {
	return d != nil && d.st.src.spec.ReplayEndpoint != "" && d.st.src.sole != nil
}

// wanted reports whether a dump would correct the index: the stream has missed batches, or the slot lacks dropped
// blocks. d may be nil.
func (d *dumpRecovery) wanted() bool {
	return d.available() && (d.st.NeedsDump() || d.st.src.sole.Lacks)
}

// awaited reports whether the stream is live, but still expects a dump for batches that it has missed. d may be nil.
func (d *dumpRecovery) awaited() bool {
	if !d.available() || d.fetch.failures >= dumpAttempts {
		return false
	}
	return d.st.Phase.Current() && d.st.NeedsDump()
}

// arrived reports whether a dump has arrived, and is not completely loaded yet. d may be nil.
func (d *dumpRecovery) arrived() bool { return d != nil && d.load != nil }

// inProgress reports whether the open request's response is still arriving, or is being loaded. The request must not
// time out meanwhile. d may be nil.
func (d *dumpRecovery) inProgress() bool {
	if d == nil {
		return false
	}
	r := d.st.rep
	return d.loadable() || r.err == nil && !r.sock.Idle()
}

// noteApplied keeps a live batch that the stream has applied during a fetch, because the dump may be older than that
// batch. A request that has not been sent yet will get a newer dump.
func (d *dumpRecovery) noteApplied(in rawBatch) {
	if d.st.rep.turn != waitsForTurn {
		d.applied.push(bufferedBatch{rawBatch: in})
	}
}

// endRequest releases the state of a replay request that has ended, complete or not. d may be nil.
func (d *dumpRecovery) endRequest() {
	if d == nil {
		return
	}
	d.refills = false
	d.applied.clear()
	if d.load != nil {
		d.endLoad()
	}
}

// tick requests a dump when one is due. The caller has checked that the stream is live and wants one. The delays
// between requests double up to RetryMax.
func (d *dumpRecovery) tick(now time.Time) {
	st := d.st
	f := &d.fetch
	l := st.src.loop
	switch {
	case f.at.IsZero():
		if now.Sub(f.last) > dumpAttempts*dumpTimeout {
			f.wait = 0
		}
		f.wait = min(max(2*f.wait, l.cfg.RestartBackoff), l.cfg.RetryMax)
		f.at = now.Add(l.jitter(f.wait))
	case now.Before(f.at):
	case st.NeedsDump() || d.mayRefill(now):
		l.probes++
		f.at = time.Time{}
		f.last = now
		refills := !st.NeedsDump()
		st.do(st.Become(ingest.EventFetched))
		if st.rep != nil {
			d.refills = refills
		}
	default:
		f.at = now.Add(l.jitter(l.cfg.RestartBackoff))
	}
}

// mayRefill reports whether to request a dump only to restore blocks that a memory limit has dropped. Every other
// replay goes first. Either the owners must have memory for the blocks, or the slot's orphans must show that some of
// them are in demand.
func (d *dumpRecovery) mayRefill(now time.Time) bool {
	st := d.st
	l := st.src.loop
	headroom := l.loader.measureHeadroom(now)
	if l.probes >= refillsPerTick || len(l.replays.waiting) > 0 || len(l.loader.queue) >= refillsPerTick {
		return false
	}
	size, lacking := d.lacking()
	if headroom.Invites(size, lacking) {
		return true
	}
	return st.src.sole.heal.Demand.Shared() && now.Sub(d.fetch.last) >= dump.DemandEvery && headroom.GrantsDemand(size)
}

// lacking estimates the number of blocks that the worker holds, and how many of them the index lacks.
func (d *dumpRecovery) lacking() (size, lacking uint64) {
	var mapped uint64
	if tr := d.st.src.sole.Tr; tr != nil {
		mapped = tr.Stats().Mapped
	}
	size = max(d.fetch.size, mapped)
	return size, size - mapped
}

// admitFetched prepares a fetched dump, and reports whether to load it. The stream has stayed live during the fetch, so
// the batches that it has applied after the dump's last one are added to the dump first. If any of those is missing,
// the dump is rejected.
//
// A dump that was fetched only for dropped blocks is loaded whole if they fit into memory. Otherwise it is restricted
// to the blocks in demand, or rejected if there are none.
func (d *dumpRecovery) admitFetched(now time.Time) bool {
	st := d.st
	ld := d.load
	expected := d.fetch.size
	for d.applied.len() > 0 {
		if in := d.applied.pop(); in.Seq == ld.Seq+1 {
			b, err := st.src.decode(in.rawBatch, nil)
			if err != nil { // unexpected: it was decoded before
				return false
			}
			b.Skipped = event.SkipCounts{} // counted already
			ld.cache.Add(b)
			ld.rawBatch = rawBatch{Seq: in.Seq, Digest: in.Digest}
		}
	}
	d.fetch.size = ld.cache.Blocks()
	if st.Cursor.Set && ld.Seq < st.Cursor.Seq {
		st.src.fail("the dump from %s lacks events %d to %d; it is requested again", st.src.spec.ReplayEndpoint, ld.Seq+1, st.Cursor.Seq)
		return false
	}
	_, lacking := d.lacking()
	if st.NeedsDump() || ld.cache.Omitted == 0 && st.src.loop.loader.measureHeadroom(now).Fits(lacking) {
		return true
	}
	if demand := st.src.sole.heal.Demand; demand.Shared() && ld.cache.Omitted == 0 {
		if ld.Seq != st.Cursor.Seq {
			return false // the stream would skip to the dump, and lose the other stores on the way
		}
		ld.cache.Restrict(demand)
		ld.restricted = true
		d.fetch.wait = 0 // the backoff is for dumps that bring nothing
		return true
	}
	d.fetch.size = max(d.fetch.size, expected+expected/16) // the next request needs more free memory than this one had
	return false
}

// fetchFailed counts a failed request for a dump. After dumpAttempts failures, a gap that no dump has closed counts as
// a loss, and the slot is cleared.
func (d *dumpRecovery) fetchFailed() {
	st := d.st
	d.fetch.failures++
	if st.Gapped && d.fetch.failures >= dumpAttempts {
		st.do(st.Clear(st.facts(), ingest.CauseGap, 0, "events are missing, and %d requests for a dump have failed", dumpAttempts))
	}
}
