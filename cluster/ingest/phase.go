package ingest

import (
	"errors"
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/sequence"
	"github.com/kvcluster/kvcluster/cluster/ingest/translate"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// become is the only function that changes a slot's phase. It returns false if the phase ignores the event.
func (sl *slot) become(e transfer.SlotEvent) bool {
	next, ok := sl.phase.Next(e)
	if ok {
		sl.phase, sl.adoption = next, adoption{}
		sl.src.markDirty()
		sl.src.loop.log.Debug("slot phase changed", "instance", sl.src.spec.Instance, "rank", sl.rank, "phase", next)
	}
	return ok
}

// follow applies the rank from a new view, whose incarnation is the current one, an inherited one or a new one.
func (sl *slot) follow(r catalog.Rank) {
	switch {
	case r.Life == sl.reg.Life:
		if sl.reg.Filling && !r.Filling {
			sl.logFailover()
		}
		sl.reg = r
	case r.Life < sl.src.epoch:
		sl.inherit(r)
	default:
		sl.begin(r)
	}
}

// begin starts an empty incarnation and applies the queued batches.
func (sl *slot) begin(r catalog.Rank) {
	s := sl.src
	unasked, healing := sl.phase.Writes(), sl.heal.active()
	if unasked && sl.used {
		sl.noteDiscard(sequence.Failover)
	}
	if sl.reg.Life != 0 {
		sl.wipe()
		sl.retire()
		sl.n.Lives++
		s.logWarning("new incarnation", "rank", sl.rank, "slot", r.Slot, "life", r.Life)
	}
	sl.reg, sl.incarnation = r, incarnation{own: true}
	sl.become(transfer.Begun)
	if healing {
		sl.startHealing(s.loop.tl.Now())
	}
	sl.tr = sl.newTranslator()
	sl.drain()
	if st := sl.stream(); unasked && st != nil { // a previous ingest node proposed it, so it lacks the batches that were applied here
		st.do(st.Clear(st.facts(), sequence.Restart, 0, "another node ended the incarnation"))
	}
}

// clear ends the incarnation because its blocks can no longer be trusted. It counts the cause, clears the blocks
// and proposes a new incarnation (rule G1). If the engine may still hold the blocks, their chains are first
// salvaged for healing. Under KeepOnLoss, a loss only degrades the slot. An unused slot keeps its incarnation.
func (sl *slot) clear(cause sequence.Cause, why string) {
	switch held := sl.used && sl.phase.Writes() || sl.phase == transfer.Unproved; {
	case cause.Loss() && sl.src.loop.cfg.OnLoss == KeepOnLoss:
		sl.degrade(why)
		return
	case cause.Loss():
		sl.n.Degraded++
		sl.n.Clears[cause]++
	case held && cause == sequence.Refill:
		sl.n.Clears[cause]++
	case held:
		sl.noteDiscard(cause)
	}
	switch {
	case !sl.phase.Writes():
		sl.queue.clear()
		return
	case sl.phase == transfer.Active && !sl.used:
		sl.degraded = ""
		return
	}
	now, event := sl.src.loop.tl.Now(), transfer.Ended
	if sl.failover.recent = sl.phase == transfer.Unproved; sl.failover.recent {
		event, sl.failover.why = transfer.Disproved, why
	}
	if cause >= sequence.Unproved {
		if sl.salvage() {
			event = transfer.Lost
		}
		sl.startHealing(now)
	}
	if event != transfer.Lost {
		sl.wipe()
	}
	sl.src.logWarning("incarnation ended", "rank", sl.rank, "slot", sl.reg.Slot, "life", sl.reg.Life, "why", why)
	sl.lastError, sl.renewal.retryAt = remark{why, now}, sl.renewalTime(now)
	sl.become(event)
	sl.tick(now)
}

// renewalTime returns when the next incarnation may be proposed. Repeated restarts back off exponentially, so
// that they cannot flood the Raft log.
func (sl *slot) renewalTime(now time.Time) time.Time {
	cfg, due := sl.src.loop.cfg, sl.renewed.Add(sl.renewGap)
	if sl.renewed.IsZero() || now.Sub(sl.renewed) >= cfg.RestartBackoffMax {
		sl.renewed, sl.renewGap = now, cfg.RestartBackoff
		return now
	}
	if sl.renewed, sl.renewGap = now, min(2*sl.renewGap, cfg.RestartBackoffMax); due.After(now) {
		sl.renewed = due
	}
	return sl.renewed
}

// proposeIncarnation proposes the slot's first or next incarnation to Raft.
func (sl *slot) proposeIncarnation() {
	s, l, what := sl.src, sl.src.loop, "new incarnation"
	send := func(done func(error)) { l.m.deps.Log.NewLife(s.spec.Instance, sl.rank, sl.reg.Life, s.epoch, done) }
	if sl.phase == transfer.Unassigned {
		what, send = "slot for discovered rank", func(done func(error)) { l.m.deps.Log.Discover(s.spec.ID, sl.rank, done) }
	}
	l.propose(&sl.renewal, nil, l.cfg.RetryMax, send, func(err error) {
		if err == nil || sl.phase == transfer.Gone {
			return
		}
		sl.fail("%s: %v", what, err)
		if sl.become(transfer.RenewalRefused) { // the other ranks of the stream do not wait for it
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
	if ended {
		sl.wipe()
	}
	sl.release()
}

// wipe clears the slot's blocks in the index and releases its translator.
func (sl *slot) wipe() {
	if sl.tr == nil {
		return
	}
	if h, ok := sl.tr.(translate.Heir); ok {
		h.Disinherit()
		sl.void(sl.syntheticSequence())
	}
	sl.tr.Begin(sl.syntheticSequence())
	sl.tr.Clear(indexer.AllTiers)
	sl.src.loop.noteWriteError(sl.tr.End(sl.src.loop.emitFn))
	sl.release()
	sl.used = false
}

// release closes the translator and frees its memory, without changing the index.
func (sl *slot) release() {
	if c, ok := sl.tr.(interface{ Close() }); ok {
		c.Close()
	}
	sl.tr = nil
}

// retire queues the slot's purge report, if this node owns the incarnation.
func (sl *slot) retire() {
	if sl.own {
		sl.own = false
		sl.src.loop.retire(sl.retiredName())
	}
}

func (sl *slot) retiredName() catalog.Retired {
	return catalog.Retired{Group: sl.src.spec.Group.ID, Slot: sl.reg.Slot, Life: sl.reg.Life}
}
