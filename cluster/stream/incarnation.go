package stream

import (
	"errors"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/cluster/stream/internal/diagnose"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// become is the only function that changes a slot's phase.
func (sl *slot) become(e transfer.SlotEvent) {
	if next, ok := e.After(sl.Phase); ok {
		sl.adoption.memory.Release()
		sl.Phase = next
		sl.adoption = adoption{}
		sl.src.markDirty()
		sl.src.loop.log.Debug("slot phase changed", "instance", sl.src.spec.Worker, "rank", sl.rank, "phase", next)
	}
}

// follow applies the rank's record from a new view. If the view has another incarnation than the slot, there are two
// cases. An incarnation that is older than this node's assignment was written by an earlier ingest node, and is
// inherited. Any other is new, and begins empty.
func (sl *slot) follow(r catalog.Rank) {
	switch {
	case r.Incarnation == sl.Reg.Incarnation:
		if sl.Reg.CatchingUp && !r.CatchingUp {
			sl.report.LogFailover(sl.src.loop.tl.Now())
		}
		sl.Reg = r
	case r.Incarnation < sl.src.epoch:
		sl.inherit(r)
	default:
		sl.begin(r)
	}
}

// begin starts an empty incarnation and applies the queued batches.
func (sl *slot) begin(r catalog.Rank) {
	s := sl.src
	now := s.loop.tl.Now()
	unproposed := sl.Phase.Writes() // this node has not asked for a new incarnation
	healing := sl.heal.Active()
	if unproposed && sl.Used {
		sl.report.NoteDiscard(ingest.CauseFailover, now)
	}
	if sl.Reg.Incarnation != 0 {
		sl.Wipe()
		sl.retire()
		sl.N.Incarnations++
		s.logWarning("new incarnation", "rank", sl.rank, "slot", r.Slot, "incarnation", r.Incarnation)
	}
	sl.setIncarnation(r, true)
	sl.become(transfer.Begun)
	if healing {
		sl.heal.Start(now)
	}
	sl.openTranslator()
	sl.drain()
	// If a previous ingest node proposed the incarnation, the batches that this node has applied went to the old one.
	// The stream must then start over.
	if st := sl.stream; unproposed && st != nil {
		st.do(st.Clear(st.facts(), ingest.CauseRestart, 0, "another node ended the incarnation"))
	}
}

// clear is called when the slot's blocks can no longer be trusted, as after an engine restart or a loss of batches. It
// counts the cause, clears the blocks and proposes a new incarnation (rule G1). If the engine may still hold the
// blocks, their chains are first salvaged for healing.
//
// The slot keeps its incarnation in three cases: it is a pool that can be reloaded, the policy is KeepOnLoss and the
// cause is a loss, or no event has been applied yet.
func (sl *slot) clear(cause ingest.ClearCause, why string) {
	now := sl.src.loop.tl.Now()
	held := sl.Used && sl.Phase.Writes() || sl.Phase == ingest.SlotUnproved
	switch {
	case sl.pool.reloadInsteadOfClear():
		return
	case cause.Loss() && sl.src.loop.cfg.OnLoss == KeepOnLoss:
		sl.heal.DropProofs()
		if sl.Degrade(why) {
			sl.src.logWarning("slot degraded", "rank", sl.rank, "why", why)
		}
		return
	case cause.Loss():
		sl.N.Degraded++
		sl.N.Clears[cause]++
	case held && cause == ingest.CauseRefill:
		sl.N.Clears[cause]++
	case held:
		sl.report.NoteDiscard(cause, now)
	}
	switch {
	case !sl.Phase.Writes():
		sl.queue.clear()
	case sl.Phase == ingest.SlotActive && !sl.Used:
		sl.Degraded = ""
	default:
		sl.endIncarnation(cause, why, now)
	}
}

// endIncarnation salvages or clears the blocks of a slot that writes, and schedules its next incarnation.
func (sl *slot) endIncarnation(cause ingest.ClearCause, why string, now time.Time) {
	event := transfer.Ended
	f := &sl.report.Failover
	f.Recent = sl.Phase == ingest.SlotUnproved
	if f.Recent {
		event = transfer.Disproved
		f.Why = why
		// An inherited incarnation always counts as having missed batches. Its replacement counts so only after a loss,
		// or if the stream already has a cursor and will therefore not replay from the engine's first batch.
		resumed := sl.stream != nil && sl.stream.Cursor.Set
		sl.Missed = sl.Missed && (resumed || cause.Loss())
	}
	if cause >= ingest.CauseUnproved {
		if sl.salvage() {
			event = transfer.Lost
		}
		sl.heal.Start(now)
	}
	if event != transfer.Lost {
		sl.Wipe()
	}
	sl.src.logWarning("incarnation ended", "rank", sl.rank, "slot", sl.Reg.Slot, "incarnation", sl.Reg.Incarnation, "why", why)
	sl.report.Error = diagnose.Message{Text: why, At: now}
	sl.renewal.retryAt = sl.renewalTime(now)
	sl.become(event)
	sl.tick(now)
}

// salvage lets healing learn the chains of an incarnation that has ended, so that blocks which the engine still holds
// can be restored later. It returns true if healing must first dump the slot from its owners. The caller must then
// leave the blocks in place; they are cleared when the dump ends, or after ingest.SalvageTimeout.
func (sl *slot) salvage() bool {
	l := sl.src.loop
	incarnation := sl.Reg.Incarnation
	finish := func() {
		if sl.Reg.Incarnation == incarnation && sl.Phase == ingest.SlotSalvaging {
			sl.become(transfer.Salvaged)
			sl.Wipe()
			sl.tick(l.tl.Now())
		}
	}
	if !sl.heal.Salvage(sl.adoption.dump, func() { l.tl.Post(finish) }) {
		return false
	}
	l.tl.AfterFunc(ingest.SalvageTimeout, finish)
	return sl.adoption.dump == nil
}

// renewalTime returns when the next incarnation may be proposed. Repeated restarts back off exponentially, so
// that they cannot flood the Raft log.
func (sl *slot) renewalTime(now time.Time) time.Time {
	cfg := sl.src.loop.cfg
	due := sl.renewed.Add(sl.renewGap)
	if sl.renewed.IsZero() || now.Sub(sl.renewed) >= cfg.RestartBackoffMax {
		sl.renewed = now
		sl.renewGap = cfg.RestartBackoff
		return now
	}
	sl.renewed = now
	sl.renewGap = min(2*sl.renewGap, cfg.RestartBackoffMax)
	if due.After(now) {
		sl.renewed = due
	}
	return sl.renewed
}

// proposeIncarnation proposes the slot's first or next incarnation to Raft.
func (sl *slot) proposeIncarnation() {
	s := sl.src
	l := s.loop
	what := "new incarnation"
	send := func(done func(error)) {
		l.m.deps.Log.NewIncarnation(s.spec.Worker, sl.rank, sl.Reg.Incarnation, s.epoch, done)
	}
	if sl.Phase == ingest.SlotUnassigned {
		what = "slot for discovered rank"
		send = func(done func(error)) { l.m.deps.Log.Discover(s.spec.ID, sl.rank, done) }
	}
	l.propose(&sl.renewal, nil, l.cfg.RetryMax, send, func(err error) {
		if err == nil || sl.Phase == ingest.SlotGone {
			return
		}
		sl.fail("%s: %v", what, err)
		if sl.Phase == ingest.SlotReplacing { // the stream's other ranks must not wait for this slot any longer
			sl.become(transfer.RenewalRefused)
			s.resumeStreams()
		}
		if errors.Is(err, catalog.ErrExhausted) {
			s.logWarning("no slot", "rank", sl.rank, "error", err)
		}
	})
}

// leave removes the rank from this node. It clears the rank's blocks only if ended is true.
func (sl *slot) leave(ended bool) {
	sl.become(transfer.Left)
	sl.queue.clear()
	sl.pool.close()
	if ended {
		sl.Wipe()
	}
	sl.SetTranslator(nil)
}

// retire queues the report that the incarnation's slot can be purged, if that is this node's duty; see Manager.Reports.
func (sl *slot) retire() {
	if sl.own {
		sl.own = false
		sl.src.loop.retire(incarnationOf(sl.src.spec, sl.Reg))
	}
}
