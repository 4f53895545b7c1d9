package ingest

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/sequence"
	"github.com/kvcluster/kvcluster/cluster/ingest/translate"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// An incarnation that is older than the assignment epoch was written by another ingest node. The slot
// adopts the owners' replicas, and continues if the engine proves the same run (rules T1 to T4).

// failover is how a slot came to this node.
type failover struct {
	recent   bool   // the present incarnation was inherited, or replaces one that was
	why      string // it was replaced
	resumed  bool   // the stream runs again, after replaying so many batches
	replayed uint64
	// The stages, for the log. waitedFrom is when the slot began to wait for its engine.
	begun, owners, engine, applied, waitedFrom time.Time
}

// adoption is the data of the phases Adopting and Unproved.
type adoption struct {
	deadline time.Time             // Adopting: for the owners' response
	proof    sequence.Cursor       // Unproved: the batch that the engine has to show
	dump     []translate.Inherited // Unproved: the replicas, for healing if the proof fails
}

// reportedFor is how long the status mentions a failover or an oversized batch.
const reportedFor = 10 * time.Minute

func (sl *slot) failoverNote(now time.Time) string {
	const from = "taken over from another node: "
	switch f := &sl.failover; {
	case !f.recent || now.Sub(f.begun) > reportedFor:
		return ""
	case sl.phase == transfer.Adopting:
		return from + "asking the owners for its blocks"
	case !f.resumed && sl.kept != nil:
		return fmt.Sprintf("%s%d blocks kept, asking the engine what came since", from, *sl.kept)
	case !f.resumed:
		return from + "starting over"
	case sl.kept != nil:
		return fmt.Sprintf("%s%d blocks kept, %d batches replayed", from, *sl.kept, f.replayed)
	case f.why != "":
		return fmt.Sprintf("%sstarted over (%s), %d batches replayed", from, f.why, f.replayed)
	}
	return fmt.Sprintf("%sstarted over, %d batches replayed", from, sl.failover.replayed)
}

// noteResumed records how many batches the first replay after a failover brought.
func (s *source) noteResumed() {
	for _, sl := range s.slots {
		if f := &sl.failover; !f.resumed {
			f.resumed, f.replayed = true, s.n.ReplayedBatches
		}
	}
}

// inherit takes a rank whose incarnation another ingest node wrote.
func (sl *slot) inherit(r catalog.Rank) {
	s, l, now := sl.src, sl.src.loop, sl.src.loop.tl.Now()
	sl.release()
	sl.reg, sl.incarnation, sl.failover = r, incarnation{own: l.m.deps.Takeover != nil}, failover{recent: true, begun: now}
	sl.become(transfer.Inherited)
	switch {
	case l.m.deps.Takeover == nil:
		sl.startOver("")
	case !sl.canBeFilled() && !s.hand.phase.Successor():
		sl.startOver("no replay endpoint")
	default:
		sl.adoption.deadline = now.Add(l.cfg.AdoptTimeout)
		l.m.deps.Takeover.Adopt(s.group(), indexer.Slot(r.Slot), r.Life, s.tenure, func(in Inheritance, err error) {
			l.tl.Post(func() {
				if l.adopted = l.tl.Now(); sl.phase == transfer.Adopting && sl.reg.Life == r.Life {
					sl.adopt(in, err)
				}
			})
		})
	}
}

// tickAdoption gives up on owners that do not respond. Adoptions queue, so the timeout runs only
// while none of them completes.
func (sl *slot) tickAdoption(now time.Time) {
	if l := sl.src.loop; sl.phase == transfer.Adopting && !now.Before(sl.adoption.deadline) && now.Sub(l.adopted) >= l.cfg.AdoptTimeout {
		sl.adopt(Inheritance{}, errors.New("the owners did not answer"))
	}
}

// adopt ends the phase Adopting with the owners' response.
func (sl *slot) adopt(in Inheritance, err error) {
	s, handover := sl.src, sl.src.hand.phase.Successor()
	empty := len(in.Cursors) == 0 && !slices.ContainsFunc(in.Parts, func(p translate.Inherited) bool { return len(p.Stretches) > 0 })
	if err == nil && handover && empty { // the engine has not published yet
		sl.tr = sl.newTranslator()
		sl.become(transfer.AdoptedEmpty)
	} else if err == nil {
		err = sl.rebuild(in)
	}
	switch {
	case err != nil && handover:
		sl.become(transfer.HandoverFailed)
		s.note("handover failed: the stream fails over instead", "rank", sl.rank, "error", err)
	case err != nil:
		sl.startOver(err.Error())
	default:
		// In a handover the replicas are credited while they are unproved.
		sl.used = handover && !empty
		sl.failover.owners = s.loop.tl.Now()
		s.goOn()
	}
}

// startOver replaces an inherited incarnation of which this node has written nothing.
func (sl *slot) startOver(why string) {
	s, now := sl.src, sl.src.loop.tl.Now()
	sl.own = sl.own && !s.loop.m.disown(sl.retiredName())
	sl.failover.why, sl.failover.owners = why, now
	sl.noteDiscard(sequence.Failover)
	sl.become(transfer.AdoptionFailed)
	sl.tick(now)
	s.note("failover: the slot starts over", "rank", sl.rank, "slot", sl.reg.Slot, "life", sl.reg.Life, "tenure", s.tenure, "why", why)
}

// errUnsound: the content is known to be more than a dump tells.
var errUnsound = errors.New("its hashes contradict each other or its content is doubtful")

// rebuild makes the translator from the replicas. The stream resumes at the lowest cursor: the
// engine has to show that batch (rule T3), and no replica is older.
func (sl *slot) rebuild(in Inheritance) error {
	l := sl.src.loop
	if len(in.Cursors) == 0 {
		return errors.New("no owner knows how far it had come")
	}
	for _, c := range in.Cursors {
		if noteOf(c.Digest) == unsound {
			return errUnsound
		}
	}
	low := slices.MinFunc(in.Cursors, func(a, b Cursor) int { return cmp.Compare(a.Sequence, b.Sequence) })
	if len(in.Parts) != int(l.cfg.Layout.Partitions) {
		return fmt.Errorf("%d of %d partitions", len(in.Parts), l.cfg.Layout.Partitions)
	}
	for _, p := range in.Parts {
		if uint32(p.Partition) >= l.cfg.Layout.Partitions || p.Cursor < low.Sequence {
			return fmt.Errorf("partition %d at batch %d", p.Partition, indexer.LastBatch(p.Cursor))
		}
	}
	sl.tr = sl.newTranslator()
	kept, loose, err := 0, 0, translate.ErrInherit
	if heir, ok := sl.tr.(translate.Heir); ok {
		kept, loose, err = heir.Inherit(in.Parts)
	}
	if err != nil {
		sl.release()
		return err
	}
	sl.become(transfer.Adopted)
	sl.adoption = adoption{dump: in.Parts, proof: sequence.Cursor{Set: true, Seq: uint64(indexer.LastBatch(low.Sequence)), Digest: low.Digest, Inherited: true}}
	sl.kept, sl.groups = &kept, groupOf(noteOf(low.Digest)&^missedNote)
	sl.heal.exact = !slices.ContainsFunc(in.Cursors, func(c Cursor) bool { return noteOf(c.Digest)&missedNote != 0 })
	sl.n.Inherited += uint64(kept)
	sl.n.InheritedLoose += uint64(loose)
	sl.missed = true // older releases do not record whether batches were missed
	return nil
}

// hasSlot reports whether a slot that the stream feeds meets a condition.
func (st *stream) hasSlot(is func(*slot) bool) bool {
	for _, sl := range st.src.slots {
		if st.feeds(sl) && is(sl) {
			return true
		}
	}
	return false
}

// heldBySlot reports whether the stream waits for the outcome of an adoption. Its first replay then
// goes straight into the translators, however much it brings.
func (st *stream) heldBySlot() bool {
	return st.hasSlot(func(sl *slot) bool { return sl.phase.HoldsStream() })
}

// disprove ends the stream's unproved incarnations. An empty why names the batch that did not come.
func (st *stream) disprove(why string) {
	for _, sl := range st.src.sorted() {
		if st.feeds(sl) && sl.phase == transfer.Unproved {
			sl.clear(sequence.Failover, cmp.Or(why, fmt.Sprintf("the engine does not know batch %d", sl.adoption.proof.Seq)))
		}
	}
}

// resumeAtProof sets the cursor of a stream without one to the lowest proof of its slots. A stream
// has one beginning, so its slots all continue or all start over.
func (st *stream) resumeAtProof() {
	switch {
	case st.Cursor.Set || st.heldBySlot():
		return
	case st.hasSlot(func(sl *slot) bool { return sl.failover.recent && sl.phase != transfer.Unproved }):
		st.disprove("another rank of its stream starts over")
	case !st.CanReplay(st.facts()):
		st.disprove("no replay")
	}
	for _, sl := range st.src.slots {
		if p := sl.adoption.proof; st.feeds(sl) && p.Set && (!st.Cursor.Set || p.Seq < st.Cursor.Seq) {
			st.Cursor = p
		}
	}
}

// verify compares a batch that the engine has just shown with the proofs of unproved slots. Before
// its proof a slot is given nothing that its owners do not have already.
func (st *stream) verify(seq, digest uint64) {
	for _, sl := range st.src.ordered {
		switch p := &sl.adoption.proof; {
		case !p.Set || p.Seq != seq || !st.feeds(sl):
		case p.Is(digest):
			sl.become(transfer.Proved)
			sl.used, sl.hasSeq, sl.seq, sl.since, sl.acked.behind = true, true, seq, 0, true
		default:
			sl.clear(sequence.Restart, fmt.Sprintf("batch %d has other content than before: the engine restarted", seq))
		}
	}
}
