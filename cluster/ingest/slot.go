package ingest

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/sequence"
	"github.com/kvcluster/kvcluster/cluster/ingest/translate"
	"github.com/kvcluster/kvcluster/cluster/internal/cpucache"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/engine"
)

// connectPatience is how long a first connection may take before its absence is called
// an error.
const connectPatience = 5 * time.Second

// bindsHere says that engines come to this node: none need be there.
func (s *source) bindsHere() bool { return catalog.Binds(s.spec.Endpoint) }

func (s *source) group() indexer.GroupID { return indexer.GroupID(s.spec.Group.ID) }

// slot is one rank of a source, through its incarnations. While its phase does not write, its
// batches are queued; the stream and the other ranks go on.
type slot struct {
	src  *source
	rank uint32
	reg  catalog.Rank // Life 0 = no slot yet

	phase    transfer.SlotPhase
	adoption adoption // replaced with the phase
	incarnation

	storedZero bool // an event has stored the hash 0; see findRoots
	n          RankCounters
	hasSeq     bool
	seq        uint64 // of the latest batch
	since      uint64 // frames since it that no batch caused
	lastBatch  time.Time
	lastEvent  time.Time
	footprint  cpucache.Footprint
	lag        time.Duration

	// An in-order batch uses none of the fields from here on, so Prefetch omits them.
	failover failover
	standing standingReport
	queue    backlog
	missed   bool // batches were lost to this slot alone, or before its failover

	renewed  time.Time // latest renewal, and the delay of the next one
	renewGap time.Duration

	history rankHistory
	badSize uint32 // latest block size that is not the group's
}

// incarnation is the data of one incarnation. It is replaced as a whole.
type incarnation struct {
	tr        translate.Interface // nil before adoption and once cleared
	used      bool                // it has seen events, so it may hold something
	own       bool                // this node reports its end
	groups    groupFilter
	bigram    bool
	degraded  string
	lastError remark
	acked     acknowledged
	heal      healState
	pool      pooled
	told      toldCursor
	kept      *int // blocks that were adopted; nil = it was not continued

	renewal, caughtUp proposal
	// filled and current report that the owners have applied what the slot had when it caught up
	// after a failover, and when its stream became current; nil = it has not.
	filled, current func() bool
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
		Group: s.group(), Slot: indexer.Slot(r.Slot), Life: r.Life, Tenure: s.tenure,
		BlockSize: int(s.spec.Group.BlockSize),
		Partition: func(first uint64) indexer.PartitionID {
			return indexer.PartitionID(l.cfg.Layout.Partition(s.spec.Group.ID, first, r.Slot))
		},
		Lora: r.Lora, Salt: r.Salt, CountCopies: r.CountCopies, PersistCounts: true, TrustDevice: true,
		MaxOrphanBlocks: l.cfg.MaxOrphanBlocks, OrphanRoom: s.orphans, MaxTainted: l.cfg.MaxTainted, MaxBlocks: l.cfg.MaxBlocks,
		Memory: l.m.memory, Scratch: l.shared,
	})
}

// drain applies what came while the slot was awaited.
func (sl *slot) drain() {
	for sl.phase.Writes() && sl.queue.len() > 0 {
		r := sl.queue.pop()
		b, err := sl.src.loop.decode(r.payload, sl)
		if err != nil { // it was decoded before it was queued
			sl.fail("batch %d: %v", r.seq, err)
			continue
		}
		sl.apply(r.seq, b)
	}
}

// deliver applies a batch, or holds it until the slot is there. When too much waits,
// the oldest goes: the slot is empty, so it can begin at any batch.
func (sl *slot) deliver(seq uint64, payload []byte, b *engine.Batch) {
	if sl.phase.Writes() {
		sl.apply(seq, b)
		return
	}
	dropped := sl.queue.push(raw{seq: seq, payload: bytes.Clone(payload)})
	sl.n.DroppedWait += uint64(dropped)
	if dropped > 0 {
		sl.missed, sl.history.discarded = true, true
	}
}

// degrade flags the slot: what it holds may no longer be what the engine holds.
func (sl *slot) degrade(why string) {
	sl.heal.proofs, sl.heal.cleared = nil, false // removals may have been lost
	if sl.used && sl.degraded == "" {
		sl.n.Degraded++
		sl.degraded = why
		sl.void(sl.between())
		sl.src.note("slot degraded", "rank", sl.rank, "why", why)
	}
}

// between is the sequence of the next frames that no batch caused.
func (sl *slot) between() uint64 {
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
		sl.tellUnsound(seq)
		l.wrote(sl.tr.End(l.emitFn))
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

// lagFrom is since when a batch could have been applied: since it was published, or, of
// what the engine kept from before it was connected, since the connection. Zero when the
// engine's clock says nothing.
func (sl *slot) lagFrom(b *engine.Batch) time.Time {
	sent, connected := engineTime(b.Time), sl.src.lastConn
	if !sent.IsZero() && sent.Before(connected) {
		return connected
	}
	return sent
}

// engineTime converts an engine's clock; zero if it says nothing.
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
		case now.Sub(s.opened) > connectPatience:
			st.LastError = "no publisher answers at " + s.spec.Endpoint
		}
	}
	if sl.tr != nil {
		st.Translator = sl.tr.Stats()
	}
	if st.Unresolved = uint64(len(sl.pool.unresolved)); st.Unresolved+st.Translator.Orphans > 0 {
		st.Unhealed = sl.unhealed(now)
	}
	st.CanReplay = sl.canBeFilled()
	if x := sl.stream(); x != nil {
		st.ReplayDepth = x.depth.batches
	}
	st.Warnings = sl.warnings(now, &st)
	return st
}

// warnings are remarks that follow from nothing else in the snapshot: silence, sizes,
// refusal and degradation are judged by whoever shows it.
func (sl *slot) warnings(now time.Time, st *RankStatus) (w []string) {
	s := sl.src
	warn := func(format string, args ...any) { w = append(w, fmt.Sprintf(format, args...)) }
	w = sl.diagnose(st)
	if !s.connected && !s.lastConn.IsZero() && st.State == Pending {
		blocks := "what it held still counts"
		if sl.reg.Standing == catalog.Dead {
			blocks = "its blocks are not credited until it reconnects"
		}
		warn("connection lost, last batch %v ago; %s: unregister it if it is gone", now.Sub(sl.lastBatch).Round(time.Second), blocks)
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
