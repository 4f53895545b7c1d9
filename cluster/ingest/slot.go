package ingest

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/sequence"
	"github.com/kvcluster/kvcluster/cluster/ingest/internal/wire"
	"github.com/kvcluster/kvcluster/cluster/ingest/translate"
	"github.com/kvcluster/kvcluster/cluster/internal/cpucache"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/engine"
)

// firstConnectGrace is how long the first connection may take before the status reports an error.
const firstConnectGrace = 5 * time.Second

// bindsHere reports whether this node listens and engines push to it. Having no connection is then normal.
func (s *source) bindsHere() bool { return catalog.Binds(s.spec.Endpoint) }

func (s *source) group() indexer.GroupID { return indexer.GroupID(s.spec.Group.ID) }

// slot is one rank of a source, across its incarnations. In a phase that does not write, the slot queues its
// batches while the stream and the other ranks continue. Only the loop goroutine uses a slot.
type slot struct {
	src  *source      // constant
	rank uint32       // constant
	reg  catalog.Rank // the rank in the latest view; Life 0 = no slot ID yet

	phase    transfer.SlotPhase // changed only by become
	adoption adoption           // reset at every phase change
	incarnation

	storedZero bool               // an event has stored the hash 0; see findRoots
	n          RankCounters       // counters across incarnations
	hasSeq     bool               // seq is set
	seq        uint64             // sequence of the latest batch
	since      uint64             // synthetic batches since that batch; see beginSynthetic
	lastBatch  time.Time          // when the latest batch was applied
	lastEvent  time.Time          // when the latest batch with events was applied
	footprint  cpucache.Footprint // see noteFootprint
	lag        time.Duration      // see RankStatus.Lag

	// An in-order batch uses none of the fields from here on, so Prefetch omits them.
	failover failover       // progress of the latest failover or handover
	standing standingReport // see tickStanding
	queue    backlog        // batches that wait for a phase that writes
	missed   bool           // batches were lost to this slot alone, or possibly before its failover

	renewed  time.Time     // scheduled time of the latest new incarnation; see renewalTime
	renewGap time.Duration // minimum delay from renewed to the next one

	history rankHistory // see source.account
	badSize uint32      // latest block size in an event that differs from the group's; 0 = none
}

// incarnation is the part of a slot's state that is replaced as a whole when the slot begins or inherits an
// incarnation. Only the loop goroutine uses it.
type incarnation struct {
	tr         translate.Interface // nil before adoption and once cleared
	used       bool                // the incarnation has seen events, so it may hold blocks
	own        bool                // this node must report its purge
	groups     groupFilter         // selects the indexed cache group
	bigram     bool                // the engine has announced EAGLE pages
	degraded   string              // why the blocks may differ from the engine's; "" = not degraded
	lastError  remark              // shown in RankStatus.LastError
	acked      acknowledged        // the latest batch that all owners have applied
	heal       healState           // see heal.go
	pool       pooled              // used only for a Mooncake pool; see pool.go
	sentCursor cursorState         // see cursor.go
	kept       *int                // number of adopted blocks; nil = the incarnation was not adopted

	renewal, caughtUp proposal // for Log.NewLife or Log.Discover, and for Log.Filled
	// catchUpApplied is the appliedBarrier from when the slot caught up after a failover. currentApplied is
	// the one from when its stream became current again. Each is nil while that condition does not hold.
	catchUpApplied, currentApplied func() bool
}

func newSlot(s *source, rank uint32) *slot {
	cfg := s.loop.cfg
	sl := &slot{src: s, rank: rank, queue: backlog{shared: &s.loop.buffers, maxItems: cfg.BufferBatches, maxBytes: cfg.BufferBytes}}
	s.setSlot(rank, sl)
	s.markDirty()
	return sl
}

// stream returns the stream that feeds the slot, or nil if its engine has not pushed anything yet.
func (sl *slot) stream() *stream {
	for _, st := range sl.src.streams {
		if st.feeds(sl) {
			return st
		}
	}
	return nil
}

func (sl *slot) newTranslator() translate.Interface {
	s, l, r := sl.src, sl.src.loop, &sl.reg
	return l.m.deps.NewTranslator(translate.Config{
		Group: s.group(), Slot: indexer.Slot(r.Slot), Life: r.Life, Tenure: s.epoch,
		BlockSize: int(s.spec.Group.BlockSize),
		Partition: func(first uint64) indexer.PartitionID {
			return indexer.PartitionID(l.cfg.Layout.Partition(s.spec.Group.ID, first, r.Slot))
		},
		Lora: r.Lora, Salt: r.Salt, CountCopies: r.CountCopies, PersistCounts: true, TrustDevice: true,
		MaxOrphanBlocks: l.cfg.MaxOrphanBlocks, OrphanRoom: s.orphans, MaxTainted: l.cfg.MaxTainted, MaxBlocks: l.cfg.MaxBlocks,
		Memory: l.m.memory, Scratch: l.shared,
	})
}

// drain applies the batches that were queued while the slot waited for an incarnation.
func (sl *slot) drain() {
	for sl.phase.Writes() && sl.queue.len() > 0 {
		r := sl.queue.pop()
		b, err := sl.src.decode(r.Batch, sl)
		if err != nil { // unexpected: it was decoded successfully before it was queued
			sl.fail("batch %d: %v", r.Seq, err)
			continue
		}
		sl.apply(r.Seq, b)
	}
}

// deliver applies a batch, or queues it until the slot has an incarnation. A full queue drops the older
// batches. That is safe because a new incarnation is empty and can begin at any batch.
func (sl *slot) deliver(in wire.Batch, b *engine.Batch) {
	if sl.phase.Writes() {
		sl.apply(in.Seq, b)
		return
	}
	in.Payload = bytes.Clone(in.Payload)
	dropped := sl.queue.push(bufferedBatch{Batch: in})
	sl.n.DroppedWait += uint64(dropped)
	if dropped > 0 {
		sl.missed, sl.history.discarded = true, true
	}
}

// degrade marks the slot's blocks as possibly different from the engine's, and keeps them.
func (sl *slot) degrade(why string) {
	sl.heal.proofs, sl.heal.cleared = nil, false // removals may have been lost
	if sl.used && sl.degraded == "" {
		sl.n.Degraded++
		sl.degraded = why
		sl.void(sl.syntheticSequence())
		sl.src.logWarning("slot degraded", "rank", sl.rank, "why", why)
	}
}

// syntheticSequence returns the applied position for frames that no engine batch caused.
func (sl *slot) syntheticSequence() uint64 {
	if !sl.hasSeq {
		return 0
	}
	return indexer.Sequence(sl.seq, sl.since)
}

// tick drives the slot's timeouts and proposals.
func (sl *slot) tick(now time.Time) {
	sl.tickAdoption(now)
	sl.tickCursor(now)
	sl.tickAcknowledged()
	sl.tickHealing(now)
	sl.tickStanding(now)
	if sl.phase.Proposes() {
		sl.proposeIncarnation()
	}
}

func (sl *slot) fail(format string, args ...any) {
	sl.lastError = sl.src.remark(format, args...)
}

// apply translates one batch.
func (sl *slot) apply(seq uint64, b *engine.Batch) {
	l := sl.src.loop
	now := l.tl.Now()
	sl.hasSeq, sl.seq, sl.since, sl.lastBatch = true, seq, 0, now
	sl.acked.behind = true
	sl.n.Batches++
	for i, n := range b.Skipped {
		sl.n.Skipped[i] += uint64(n)
	}
	if len(b.Events) > 0 {
		sl.used = true
		sl.lastEvent = now
		before := l.w.Written()
		sl.tr.Begin(indexer.Sequence(seq, 0))
		sl.events(b.Events)
		sl.voidIfUnsound(seq)
		l.noteWriteError(sl.tr.End(l.emitFn))
		if from := sl.lagFrom(b); !from.IsZero() {
			sl.lag = max(0, now.Sub(from))
			if l.w.Written() != before {
				l.sampleLag(from)
			}
		}
	}
	if b.LostRemovals > 0 {
		sl.n.LostRemoval += uint64(b.LostRemovals)
		sl.missed = true
		sl.clear(sequence.Unreadable, fmt.Sprintf("batch %d has %d unreadable events that may be removals", seq, b.LostRemovals))
	}
}

// lagFrom returns the start of a batch's lag: its engine timestamp, or the time of the connection if that is
// later. It returns the zero time if the batch has no valid timestamp.
func (sl *slot) lagFrom(b *engine.Batch) time.Time {
	sent, connected := engineTime(b.Time), sl.src.lastConn
	if !sent.IsZero() && sent.Before(connected) {
		return connected
	}
	return sent
}

// engineTime converts an engine timestamp in Unix seconds. It returns the zero time for an implausible value.
func engineTime(t float64) time.Time {
	if t <= 0 || t > 1e11 {
		return time.Time{}
	}
	sec, frac := math.Modf(t)
	return time.Unix(int64(sec), int64(frac*1e9))
}

func (sl *slot) snapshot(now time.Time) RankStatus {
	s := sl.src
	st := RankStatus{
		Rank: sl.rank, Slot: indexer.Slot(sl.reg.Slot), Life: sl.reg.Life, Discovered: sl.reg.Discovered || sl.reg.Life == 0,
		State: s.state(sl), Degraded: sl.degraded,
		HasSequence: sl.hasSeq, Sequence: sl.seq, HasAcknowledged: sl.acked.has, Acknowledged: sl.acked.seq, LastBatch: sl.lastBatch, LastEvent: sl.lastEvent, Lag: sl.lag,
		Waiting: sl.queue.len(), Counters: sl.n, WrongBlockSize: sl.badSize,
		LastCleared: sl.lastCleared(), LastShed: sl.history.shedAt,
	}
	if !sl.phase.Writes() && (st.State == Active || st.State == CatchingUp) {
		st.State = Buffering
	}
	st.LastError = cmp.Or(sl.lastError.shown(now, st.State), s.lastError.shown(now, st.State))
	if st.LastError == "" && st.State == Pending && !s.bindsHere() {
		switch {
		case !s.lastConn.IsZero():
			st.LastError = "the publisher at " + s.spec.Endpoint + " is gone"
		case now.Sub(s.opened) > firstConnectGrace:
			st.LastError = "no publisher answers at " + s.spec.Endpoint
		}
	}
	if sl.tr != nil {
		st.Translator = sl.tr.Stats()
	}
	if st.Unresolved = uint64(len(sl.pool.unresolved)); st.Unresolved+st.Translator.Orphans > 0 {
		st.Unhealed = sl.unhealed(now)
	}
	st.CanReplay = sl.hasReplayEndpoint()
	if x := sl.stream(); x != nil {
		st.ReplayDepth = x.depth.batches
	}
	st.Warnings = sl.warnings(now, &st)
	return st
}

// warnings returns the problems that other fields of st do not show, and adds to st.Notes. The component that
// presents the status derives the warnings about idleness, block sizes, refusal and degradation itself.
func (sl *slot) warnings(now time.Time, st *RankStatus) (w []string) {
	s := sl.src
	warn := func(format string, args ...any) { w = append(w, fmt.Sprintf(format, args...)) }
	w = sl.diagnose(st)
	if !s.connected && !s.lastConn.IsZero() && st.State == Pending {
		blocks := "what it held still counts"
		if sl.reg.Standing == catalog.Dead {
			blocks = "its blocks are not credited until it reconnects"
		}
		last := "no batch has arrived"
		if !sl.lastBatch.IsZero() {
			last = fmt.Sprintf("last batch %v ago", now.Sub(sl.lastBatch).Round(time.Second))
		}
		warn("connection lost, %s; %s: unregister it if it is gone", last, blocks)
	}
	if st.Discovered {
		warn("rank is not registered")
	}
	if text := sl.failoverNote(now); text != "" && (sl.failover.resumed || st.State == Active) {
		st.Notes = append(st.Notes, text)
	} else if text != "" {
		warn("%s", text)
	}
	if text := s.lastNote.shown(now, Active); text != "" {
		st.Notes = append(st.Notes, text)
	}
	if st.Short = sl.short(); st.Short {
		warn("began at batch %d: the replay failed, older blocks are unknown; it is asked again", sl.stream().Base)
	}
	return w
}
