package stream

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/internal/buffers"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/cluster/stream/internal/diagnose"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// An incarnation that is older than the assignment epoch was written by an earlier ingest node. This node continues it
// in three steps (rules T1 to T4):
//
//   - Adopting: the owners fence the earlier node and dump their replicas, from which a translator is built.
//   - Unproved: the engine may have restarted meanwhile. It must replay the batch at the owners' cursor with the same
//     digest. That batch is the proof.
//   - Active: the replay continues with the batches that the owners lack.
//
// If a step fails, the slot starts over with a new, empty incarnation.

// adoption is the state of a slot in the phases Adopting and Unproved. Every phase change resets it.
type adoption struct {
	deadline admission.Deadline    // Adopting: for the owners' response
	proof    ingest.StreamCursor   // Unproved: the batch that the engine must send again to prove the same run
	base     uint64                // Unproved: the handover's Loss.Base, because the stream may resume after its end
	dump     []translate.Inherited // Unproved: the replicas, for healing if the proof fails
	memory   *buffers.Buffer       // Unproved: the memory that dump takes from the node's buffers
}

// noteResumed marks the source's slots as resumed when a stream goes live. Each newly resumed slot saves the
// source's total of batches applied from replays.
func (s *source) noteResumed() {
	for _, sl := range s.slots {
		if f := &sl.report.Failover; !f.Resumed {
			f.Resumed = true
			f.Replayed = s.n.ReplayedBatches
		}
	}
}

// inherit begins to adopt an incarnation that was written under an earlier assignment epoch. If it cannot be
// continued, the slot starts over.
func (sl *slot) inherit(r catalog.Rank) {
	s := sl.src
	l := s.loop
	now := l.tl.Now()
	sl.setIncarnation(r, l.m.deps.Failover != nil)
	sl.report.Failover = diagnose.Failover{Recent: true, Begun: now}
	sl.catchUpBy = admission.Deadline{}
	sl.become(transfer.Inherited)
	switch {
	case l.m.deps.Failover == nil:
		sl.startOver("")
	case !sl.hasReplayEndpoint() && !sl.pool.hasMasterURL() && !s.hand.phase.Successor():
		sl.startOver("no replay endpoint")
	default:
		sl.adoption.deadline = admission.NewDeadline(now, l.cfg.AdoptTimeout)
		cfg := sl.translatorConfig()
		l.m.deps.Failover.Adopt(s.group(), indexer.Slot(r.Slot), r.Incarnation, s.epoch, func(in Inheritance, err error) {
			h := l.m.newHeir(cfg, in, err)
			l.tl.Post(func() {
				defer l.m.heirs.discard(h)
				l.adopted = l.tl.Now()
				if sl.Phase == ingest.SlotAdopting && sl.Reg.Incarnation == r.Incarnation {
					sl.adopt(h)
				}
			})
		})
	}
}

// tickAdoption fails the adoption if the owners do not respond. Adoptions are queued, so it also requires
// that no other adoption has completed, advanced or waited for a stopped owner within the timeout.
func (sl *slot) tickAdoption(now time.Time) {
	l := sl.src.loop
	if sl.Phase != ingest.SlotAdopting {
		return
	}
	if awaits := l.m.deps.AwaitsOwners; awaits != nil && awaits() {
		l.adopted = now
	}
	if !sl.adoption.deadline.Expired(now, l.stalled) {
		return
	}
	if since := now.Add(-l.cfg.AdoptTimeout); !l.adopted.After(since) && !l.cfg.Admission.Buffers.AdvancedSince(buffers.Adoption, since) {
		sl.adopt(&heir{err: errors.New("the owners did not answer")})
	}
}

// adopt ends the phase Adopting with the owners' response. If the response cannot be used, a handover becomes a
// failover, and in a failover the slot starts over.
func (sl *slot) adopt(h *heir) {
	in := h.Inheritance
	err := h.err
	s := sl.src
	sl.pool.inheritIdentity()
	handover := s.hand.phase.Successor()
	empty := len(in.Cursors) == 0 && !slices.ContainsFunc(in.Parts, func(p translate.Inherited) bool { return len(p.Extents) > 0 })
	if err == nil && handover && empty { // the engine has not published yet
		sl.openTranslator()
		sl.become(transfer.AdoptedEmpty)
		sl.inheritUnused()
	} else if err == nil {
		err = sl.rebuild(h)
	}
	switch {
	case err != nil && handover:
		sl.become(transfer.HandoverFailed)
		s.logWarning("handover failed: the stream fails over instead", "rank", sl.rank, "error", err)
	case err != nil:
		sl.startOver(err.Error())
	default:
		// During a handover the replicas count in scores even while they are unproved.
		sl.Used = handover && !empty
		if sl.pool.hasMasterURL() && sl.Phase == ingest.SlotUnproved {
			sl.pool.continueAdopted()
		}
		s.loop.rounds.noteAdoption(h.kept)
		sl.report.Failover.Owners = s.loop.tl.Now()
		s.resumeStreams()
	}
}

// startOver gives up an inherited incarnation to which this node has written nothing, and proposes a new one. why is
// the reason that the status shows.
func (sl *slot) startOver(why string) {
	s := sl.src
	now := s.loop.tl.Now()
	sl.own = sl.own && !s.loop.m.disown(incarnationOf(sl.src.spec, sl.Reg))
	sl.report.Failover.Why = why
	sl.report.Failover.Owners = now
	sl.report.NoteDiscard(ingest.CauseFailover, now)
	sl.become(transfer.AdoptionFailed)
	sl.tick(now)
	s.logWarning("failover: the slot starts over", "rank", sl.rank, "slot", sl.Reg.Slot, "incarnation", sl.Reg.Incarnation, "epoch", s.epoch, "why", why)
}

// errUnsound means that an owner has an unsound cursor: the slot had state that its dumps cannot restore.
var errUnsound = errors.New("its hashes contradict each other or its content is doubtful")

// lowestCursor returns the cursor up to which all replicas are complete, or why the slot cannot be continued.
func (in Inheritance) lowestCursor(partitions uint32) (Cursor, error) {
	if len(in.Cursors) == 0 {
		return Cursor{}, errors.New("no owner knows how far it had come")
	}
	if slices.ContainsFunc(in.Cursors, Cursor.Unsound) {
		return Cursor{}, errUnsound
	}
	low := slices.MinFunc(in.Cursors, func(a, b Cursor) int { return cmp.Compare(a.Sequence, b.Sequence) })
	if len(in.Parts) != int(partitions) {
		return Cursor{}, fmt.Errorf("%d of %d partitions", len(in.Parts), partitions)
	}
	for _, p := range in.Parts {
		if uint32(p.Partition) >= partitions || p.Cursor < low.Sequence {
			return Cursor{}, fmt.Errorf("partition %d at batch %d", p.Partition, indexer.LastBatch(p.Cursor))
		}
	}
	return low, nil
}

// rebuild installs the translator of the adopted replicas. The stream will resume at the lowest cursor,
// because every replica is complete up to it. The engine must send that batch again as proof (rule T3).
func (sl *slot) rebuild(h *heir) error {
	l := sl.src.loop
	in := h.Inheritance
	low, err := in.lowestCursor(l.cfg.Layout.Partitions)
	if err != nil {
		return err
	}
	if h.invalid != nil {
		return h.invalid
	}
	kept := h.kept
	loose := h.loose
	sl.SetTranslator(l.m.heirs.take(h))
	sl.Tr.InheritOrderOfUse(l.m.deps.Succession.Take(sl.orderKey()))
	sl.become(transfer.Adopted)
	proof := ingest.StreamCursor{Set: true, Seq: uint64(indexer.LastBatch(low.Sequence)), Digest: low.Digest, Inherited: true}
	sl.adoption = adoption{dump: in.Parts, proof: proof}
	if sl.src.hand.phase.Successor() {
		sl.adoption.base = sl.src.hand.Loss.Base
	}
	sl.adoption.memory = l.cfg.Admission.Buffers.Open(buffers.Optional)
	if !sl.adoption.memory.TryGrow(kept * buffers.Dumped) { // hundreds of slots may be waiting for their proofs
		sl.adoption.dump = []translate.Inherited{}
	}
	sl.report.Failover.Kept = &kept
	sl.InheritCursor(low)
	sl.events.Restart(low.CacheGroup())
	anyCursor := func(has func(Cursor) bool) bool { return slices.ContainsFunc(in.Cursors, has) }
	if sl.Reg.Condition != catalog.Untracked && !anyCursor(Cursor.Missed) {
		sl.Rebase(ingest.InheritedComplete)
	}
	sl.Disordered = anyCursor(Cursor.Disordered)
	for _, c := range in.Cursors {
		if sl.Dumps && sl.stream != nil {
			sl.Lacks = sl.Lacks || c.Missed() || loose > 0 // a dump stores loose blocks again
			sl.stream.Gapped = sl.stream.Gapped || c.Gapped()
		}
	}
	// The predecessor may have ended before its report was committed.
	unreported := anyCursor(Cursor.MissedUnreported)
	sl.DoubtsCommitted = !unreported
	sl.report.InheritDoubts(sl.DoubtsCommitted)
	sl.events.InheritCopies(anyCursor(Cursor.Repeats))
	if anyCursor(Cursor.Doubted) {
		sl.report.InheritLoss()
	}
	if anyCursor(Cursor.AdapterUnproved) {
		sl.Doubts.Raise(catalog.DoubtAdapterUnproved, indexer.AllTiers.Mask())
	}
	sl.N.Inherited += uint64(kept)
	sl.N.InheritedLoose += uint64(loose)
	sl.Missed = true // a loss may be newer than the cursor
	return nil
}

func (st *stream) hasSlot(is func(*slot) bool) bool { return slices.ContainsFunc(st.slots, is) }

// heldBySlot reports whether the stream must wait until a slot is adopted or replaced. The wait lets the
// first replay go straight into the translators instead of a bounded queue.
func (st *stream) heldBySlot() bool {
	return st.hasSlot(func(sl *slot) bool { return sl.Phase.HoldsStream() })
}

// disprove ends the stream's unproved incarnations. If why is empty, the reason is that the engine did not
// send the proof batch.
func (st *stream) disprove(why string) {
	for _, sl := range st.slots {
		if sl.Phase == ingest.SlotUnproved {
			sl.clear(ingest.CauseFailover, cmp.Or(why, fmt.Sprintf("the engine does not know batch %d", sl.adoption.proof.Seq)))
		}
	}
}

// resumeAtProof gives a stream without a cursor the lowest proof batch of its slots as its cursor. A stream
// resumes at a single position, so either all its slots continue or all start over.
func (st *stream) resumeAtProof() {
	switch {
	case st.Cursor.Set || st.heldBySlot():
		return
	case st.hasSlot(func(sl *slot) bool { return sl.report.Failover.Recent && sl.Phase != ingest.SlotUnproved }):
		st.disprove("another rank of its stream starts over")
	case !st.CanReplay(st.facts()):
		st.disprove("no replay")
	}
	for _, sl := range st.slots {
		if p := sl.adoption.proof; p.Set && (!st.Cursor.Set || p.Seq < st.Cursor.Seq) {
			st.Cursor = p
		}
		if sl.adoption.base > 0 {
			st.History = ingest.HistoryShort
			st.Base = sl.adoption.base
		}
	}
	if st.Cursor.Set && st.src.hand.phase.Successor() {
		// The outgoing node may have handled a buffered restart (rule H1). If not, the proof fails.
		st.held.takeRestart()
	}
}

// verify compares a batch from the engine with the proofs of unproved slots. A match activates the slot, and
// other content under the same sequence means a restart. Until its proof batch, a slot receives only batches
// that its owners already have.
func (st *stream) verify(seq, digest uint64) {
	for _, sl := range st.slots {
		switch p := &sl.adoption.proof; {
		case !p.Set || p.Seq != seq:
		case p.Is(digest):
			sl.become(transfer.Proved)
			sl.Advance(seq)
			sl.Used = true
		default:
			sl.clear(ingest.CauseRestart, fmt.Sprintf("batch %d has other content than before: the engine restarted", seq))
		}
	}
}

// acceptRun activates the unproved slots of a stream with dumps, without waiting for their proof batch. Such a source
// ends when its engine restarts, so any batch or dump from it proves the same engine run.
func (st *stream) acceptRun() {
	for _, sl := range st.slots {
		if p := sl.adoption.proof; p.Set {
			st.verify(p.Seq, p.Digest)
		}
	}
}

// After a failover, a slot may lack batches that only the previous ingest node had applied, or it may start
// over empty. The catalog marks its rank as catching up, and responses are partial, until the owners
// have everything that the engine can replay. Config.CatchUpTimeout limits the wait for an unresponsive engine.

func (sl *slot) catchesUp() bool { return sl.Reg.CatchingUp }

// pollCatchUp proposes CaughtUp once the slot has caught up. If excused is set, the time since the previous poll
// does not count against the engine.
func (sl *slot) pollCatchUp(now time.Time, excused bool) {
	f := &sl.report.Failover
	s := sl.src
	l := s.loop
	if sl.Phase.Writes() && !sl.catchUpBy.Set() {
		sl.catchUpBy = admission.NewDeadline(now, l.cfg.CatchUpTimeout)
	}
	overdue := sl.catchUpBy.Expired(now, excused)
	disconnected := sl.stream == nil || sl.stream.Phase == ingest.StreamIdle
	if sl.Phase == ingest.SlotUnproved && overdue && disconnected {
		sl.clear(ingest.CauseFailover, "its engine is gone, and its evictions since then are unknown")
	}
	if sl.Phase != ingest.SlotActive || !sl.historyReplayed(overdue) {
		sl.catchUpApplied = nil
		return
	}
	if sl.catchUpApplied == nil {
		sl.catchUpApplied = sl.appliedBarrier()
		f.Engine = now
	}
	if sl.doubtsCommitted(now) && sl.catchUpApplied() {
		l.propose(&sl.caughtUp, nil, l.cfg.RetryMax, func(done func(error)) {
			f.Applied = now
			l.m.deps.Log.CaughtUp(s.spec.Worker, sl.rank, sl.Reg.Incarnation, s.epoch, done)
		}, nil)
	}
}

// appliedBarrier returns a predicate that becomes true once every in-sync replica of the slot has applied all
// frames written so far.
//
// Acknowledgements would take longer. They also wait for dead nodes, and for nodes that have not seen the failover
// and may still serve the previous ingest node's replicas. Neither matters here, because a node whose view
// contains CaughtUp has also seen the failover.
func (sl *slot) appliedBarrier() func() bool {
	return sl.src.loop.w.Reach(sl.src.group(), indexer.Slot(sl.Reg.Slot))
}

// historyReplayed reports whether no more old batches are expected after a failover: the replay is complete or
// impossible, or overdue is true and the replay makes no progress.
//
// A slot that waits for a pool's reload or for a dump must first have the condition Gap in the catalog. That condition
// then keeps responses marked after CaughtUp.
func (sl *slot) historyReplayed(overdue bool) bool {
	switch st := sl.stream; {
	case sl.Reloading && sl.Used && sl.Reg.Condition.Follows(): // one mark must begin before the other ends
		return false
	case !sl.hasReplayEndpoint():
		return true
	case st != nil && st.Phase.Replays() && st.dumps.arrived():
		return false
	case overdue:
		return st == nil || !st.replayAdvances()
	case st == nil:
		return len(sl.src.streams) > 0
	case st.Gapped && sl.Reg.Condition.Follows(): // one mark must begin before the other ends
		return false
	default:
		mayReplayOlder := st.Provisional() || st.Endpoint == ingest.EndpointSpared
		return st.Phase.Current() && (st.Endpoint == ingest.EndpointSilent || !mayReplayOlder)
	}
}

// replayAdvances reports whether the stream's replay has moved its cursor, or only waits for its turn.
func (st *stream) replayAdvances() bool {
	return st.Phase.Replays() && (st.Answer.Stage == ingest.ReplayProgressed || st.rep.turn == waitsForTurn)
}

// hasReplayEndpoint reports whether the slot's stream, which need not exist yet, can be replayed.
func (sl *slot) hasReplayEndpoint() bool { return sl.src.replayEndpoint(int64(sl.rank)) != "" }

// heir is the result of an adoption: the owners' replicas, and the translator that was built from them. That translator
// is built outside the loop, whose other streams would otherwise wait while millions of blocks are read.
type heir struct {
	Inheritance
	translator  *translate.Translator // use heirs.take
	err         error                 // of the adoption
	invalid     error                 // why no translator could be built
	kept, loose int                   // see translate.Translator.Inherit
}

// heirs holds the translators that have been built and posted to a loop, but not taken yet. A translator's memory must
// be freed explicitly, and the loop may stop before it runs the task. It is safe for concurrent use.
type heirs struct {
	building sync.RWMutex // read-locked by newHeir; guards closed
	closed   bool
	untaken  sync.Map // set of *heir
}

// newHeir builds the translator for the result of Failover.Adopt, on the goroutine that delivers that result.
func (m *Manager) newHeir(cfg translate.Config, in Inheritance, err error) *heir {
	h := &heir{Inheritance: in, err: err, invalid: translate.ErrInherit}
	m.heirs.building.RLock()
	defer m.heirs.building.RUnlock()
	if err != nil || m.heirs.closed {
		return h
	}
	h.translator = translate.New(cfg)
	h.kept, h.loose, h.invalid = h.translator.Inherit(in.Parts)
	m.heirs.untaken.Store(h, struct{}{})
	return h
}

// take returns the translator of h at the first call, and nil afterwards.
func (all *heirs) take(h *heir) *translate.Translator {
	if _, first := all.untaken.LoadAndDelete(h); first {
		return h.translator
	}
	return nil
}

// discard closes the translator of h, unless it was taken.
func (all *heirs) discard(h *heir) {
	if tr := all.take(h); tr != nil {
		tr.Close()
	}
}

// close frees the translators that no loop has taken. It waits for those that are being built, and prevents further
// ones.
func (all *heirs) close() {
	all.building.Lock()
	defer all.building.Unlock()
	all.closed = true
	for h := range all.untaken.Range {
		all.discard(h.(*heir))
	}
}
