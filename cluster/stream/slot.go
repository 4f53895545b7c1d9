package stream

import (
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/stream/internal/diagnose"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/cpucache"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// slot is one rank of a source, across its incarnations. It takes each batch through the stages interpret and
// write. In a phase that does not write, the slot queues its batches while the stream and the other ranks continue.
type slot struct {
	src    *source // constant
	rank   uint32  // constant
	stream *stream // the stream that feeds the slot; nil until a pushing engine has sent a batch
	ingest.SlotWriter
	events    ingest.Interpreter
	heal      ingest.Healing
	pool      *mooncakePool      // nil unless the publisher is a Mooncake master
	adoption  adoption           // reset at every phase change
	footprint cpucache.Footprint // see noteFootprint
	report    diagnose.Rank      // Prefetch omits most of it and all later fields, which an in-order batch does not use

	incarnation
	condition  proposal // for Log.SetCondition
	doubts     doubtReport
	inspection inspection
	watch      watch
	queue      backlog            // batches that wait for a phase that writes
	catchUpBy  admission.Deadline // Config.CatchUpTimeout of the latest failover
	renewed    time.Time          // scheduled time of the latest new incarnation; see renewalTime
	renewGap   time.Duration      // minimum delay from renewed to the next one
}

// incarnation is the part of a slot's own state that setIncarnation replaces.
type incarnation struct {
	own               bool     // this node must report when the incarnation's slot can be purged
	renewal, caughtUp proposal // for Log.NewIncarnation or Log.Discover, and for Log.CaughtUp
	// catchUpApplied is the appliedBarrier from when the slot caught up after a failover. currentApplied is
	// the one from when its stream became current again. Each is nil while that condition does not hold.
	catchUpApplied, currentApplied func() bool

	dropFrom time.Time // the earliest time at which a memory limit may drop blocks; see awaitsMemoryDoubt
}

func newSlot(s *source, rank uint32) *slot {
	sl := &slot{src: s, rank: rank, queue: s.loop.newBacklog()}
	sl.SlotWriter = ingest.SlotWriter{Out: &s.loop.out, Source: &s.spec, Epoch: s.epoch, Dumps: s.kind.Dumps()}
	sl.events = ingest.Interpreter{SlotWriter: &sl.SlotWriter, Heal: &sl.heal, Scratch: &s.loop.scratch}
	sl.report = diagnose.Rank{SlotWriter: &sl.SlotWriter, Events: &sl.events}
	sl.setIncarnation(catalog.Rank{}, false)
	i, _ := s.position(rank)
	s.setSlots(slices.Insert(slices.Clone(s.slots), i, sl))
	s.markDirty()
	return sl
}

// setIncarnation replaces the state of the incarnation in every stage.
func (sl *slot) setIncarnation(r catalog.Rank, own bool) {
	sl.SetTranslator(nil)
	sl.Reg = r
	sl.Incarnation = ingest.Incarnation{}
	sl.incarnation = incarnation{own: own}
	sl.heal = ingest.Healing{SlotWriter: &sl.SlotWriter, Loop: &sl.src.loop.healing}
	sl.events.Restart(-1)
	sl.report.Error = diagnose.Message{}
	sl.report.Failover.Kept = nil
	switch {
	case sl.pool != nil:
		sl.pool.restart()
	case r.IsPool():
		openPool(sl)
	}
}

func (sl *slot) openTranslator() {
	sl.SetTranslator(translate.New(sl.translatorConfig()))
}

// translatorConfig returns the configuration of a translator for the slot's current incarnation. Any goroutine may call
// its functions, because an adoption builds the translator outside the loop.
func (sl *slot) translatorConfig() translate.Config {
	s := sl.src
	l := s.loop
	r := &sl.Reg
	group := s.spec.Group.ID
	return translate.Config{
		Group:           s.group(),
		Slot:            indexer.Slot(r.Slot),
		Incarnation:     r.Incarnation,
		AssignmentEpoch: s.epoch,
		BlockSize:       int(s.spec.Group.BlockSize),
		Partition: func(first uint64) indexer.PartitionID {
			return indexer.PartitionID(l.cfg.Layout.Partition(group, first))
		},
		Lora:            r.Lora,
		Salt:            r.Salt,
		CountCopies:     r.CountCopies,
		PersistCounts:   l.m.deps.Failover != nil, // only an heir reads them
		KeepParents:     l.m.deps.Failover == nil, // a standalone node's index has no engine hashes
		TrustDevice:     true,
		RetainLoose:     r.MayBeReloaded(),
		MaxOrphanBlocks: l.cfg.MaxOrphanBlocks,
		OrphanHeadroom:  s.orphans,
		MaxTainted:      l.cfg.MaxTainted,
		MaxBlocks:       l.cfg.MaxBlocks,
		Memory:          l.m.memory,
		Scratch:         l.shared,
	}
}

// drain applies the batches that were queued while the slot waited for an incarnation.
func (sl *slot) drain() {
	for sl.Phase.Writes() && sl.queue.len() > 0 {
		r := sl.queue.pop()
		b, err := sl.src.decode(r.rawBatch, sl)
		if err != nil { // unexpected: it was decoded successfully before it was queued
			sl.fail("batch %d: %v", r.Seq, err)
			continue
		}
		sl.apply(r.Seq, b)
	}
}

// deliver applies a batch, or queues it until the slot has an incarnation. A full queue drops the older
// batches. That is safe because a new incarnation is empty and can begin at any batch.
func (sl *slot) deliver(in rawBatch, b *event.Batch) {
	if sl.Phase.Writes() {
		sl.apply(in.Seq, b)
		return
	}
	dropped := sl.queue.push(bufferedBatch{rawBatch: in})
	sl.N.DroppedWait += uint64(dropped)
	if dropped > 0 {
		sl.Missed = true
		sl.report.Discarded = true
	}
}

// tick drives the slot's timeouts and proposals.
func (sl *slot) tick(now time.Time) {
	sl.tickAdoption(now)
	if sl.TickAcknowledged(sl.src.loop.w) {
		sl.src.markFlow()
	}
	if sl.events.NeedsPrompts() {
		sl.heal.Start(now)
	}
	sl.advanceDiscards()
	sl.heal.Tick(now)
	if sl.pool != nil {
		sl.pool.tick(now)
	}
	if sl.heal.Restored() {
		sl.src.markDirty()
	}
	if !sl.src.hand.phase.Buffers() && sl.Expire() {
		sl.src.markDirty()
	}
	sl.tickInspection(now)
	sl.tickWatch(now)
	sl.tickDoubts(now)
	sl.TickCursor(now, sl.events.IndexedGroup()) // after tickDoubts, because the cursor waits for new doubts to be committed
	sl.tickCondition(now)
	if sl.Phase.Proposes() {
		sl.proposeIncarnation()
	}
}

// fail records an error for the rank's status.
func (sl *slot) fail(format string, args ...any) {
	sl.report.Error = sl.src.message(format, args...)
}

// apply interprets, translates and writes one batch.
func (sl *slot) apply(seq uint64, b *event.Batch) {
	l := sl.src.loop
	now := l.tl.Now()
	if sl.Facts.Unused { // from now on, the sequence numbers show whether batches were missed
		sl.Facts.Unused = false
		sl.src.markDirty()
	}
	sl.Advance(seq)
	sl.countBatch(b.Skipped, now)
	if b.LostStores != [indexer.NumTiers]uint32{} {
		sl.events.NoteSkipped(b, now)
	}
	sl.pool.noteBatch(seq)
	if len(b.Events) > 0 {
		sl.report.LastEvent = now
		before := l.w.Written()
		sl.applyEvents(b, now)
		if from := sl.lagFrom(b, now); !from.IsZero() {
			sl.report.Lag = max(0, now.Sub(from))
			if l.w.Written() != before {
				l.sampleLag(from)
			}
		}
	}
	if b.Skipped != (event.SkipCounts{}) { // after the events, because a skipped one may have followed a clear
		sl.doubtSkipped(b.Skipped)
	}
	if b.LostRemovals > 0 {
		sl.N.LostRemoval += uint64(b.LostRemovals)
		sl.Missed = true
		sl.clear(ingest.CauseUnreadable, fmt.Sprintf("batch %d has %d unreadable events that may be removals", seq, b.LostRemovals))
	}
	sl.hastenDoubts()
}

// applyEvents writes the events of one batch. An engine's events go through the interpreter, and a Mooncake master's to
// the slot's mooncakePool. A worker that was not registered as a pool becomes one at its first batch from a master.
func (sl *slot) applyEvents(b *event.Batch, now time.Time) {
	if sl.pool == nil && !isPooled(b) {
		sl.Begin()
		sl.announce(sl.events.Apply(withoutPoolWrites(b, &sl.N), now), now)
		sl.End()
		sl.advanceDiscards()
		return
	}
	if sl.pool == nil {
		openPool(sl)
	}
	sl.pool.apply(b, now)
}

// advanceDiscards continues the removal of the blocks of a LoRA adapter that the engine has loaded anew. The blocks are
// dropped once healing has salvaged their chains.
func (sl *slot) advanceDiscards() {
	if !sl.heal.Discarding() {
		return
	}
	l := sl.src.loop
	if sl.heal.AdvanceDiscards(l.tl.Now(), sl.appliedBarrier, func() { l.tl.Post(sl.advanceDiscards) }) {
		sl.src.markDirty()
	}
}

// countBatch counts a batch or a dump, and the events in it that the decoder has skipped.
func (sl *slot) countBatch(skipped event.SkipCounts, now time.Time) {
	sl.report.LastBatch = now
	sl.N.Batches++
	for i, n := range skipped {
		sl.N.Skipped[i] += uint64(n)
	}
	if sl.unknownIn(skipped) {
		sl.report.UnknownAt = now
	}
}

// announce passes the findings of a batch to the catalog, the status and the log.
func (sl *slot) announce(f *ingest.Findings, now time.Time) {
	s := sl.src
	l := s.loop
	if f.Bigram {
		l.m.setBigram(s.group())
	}
	for _, t := range f.Traits {
		l.m.deps.Traits(s.group(), t)
	}
	if f.Untracked {
		sl.postCondition()
	}
	for _, why := range f.Cleared {
		s.logWarning("blocks cleared", "rank", sl.rank, "why", why)
	}
	if f.Lost {
		sl.report.ClearedAt = now
		sl.Doubts.Raise(catalog.DoubtMissedStores, indexer.AllTiers.Mask())
	}
	if f.Error != "" {
		sl.fail("%s", f.Error)
	}
	if sl.heal.Restored() {
		s.markDirty()
	}
}

// lagFrom returns the start of a batch's lag: its timestamp without the skew of the engine's clock, or the time of
// the connection if that is later. It returns the zero time if the batch has no valid timestamp.
func (sl *slot) lagFrom(b *event.Batch, now time.Time) time.Time {
	st := sl.stream
	if b.Time <= 0 || b.Time > 1e11 || st == nil {
		return time.Time{}
	}
	if b.Time > float64(now.UnixNano())/1e9 {
		sl.src.loop.lag.Skewed.Add(1)
	}
	if sent, known := st.flow.Sent(b.Time); known && sent.After(sl.src.lastConn) {
		return sent
	}
	return sl.src.lastConn
}
