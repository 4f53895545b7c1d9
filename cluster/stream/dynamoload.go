package stream

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/budget"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/indexer/ingest/dump"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// A dump can have millions of blocks, so a loop loads one at a time, in pieces between the events of its other streams.
// It first drops the slot's blocks that the dump lacks, and then stores those that the slot lacks. A block that is in
// both therefore scores throughout.

const (
	// pieceSteps bounds a piece. Comparing a block is one step, and storing it two.
	pieceSteps = 32 << 10
	// pieceEvery is the least time between two pieces. It bounds the growth of the index between two measurements of
	// the memory. It is multiplied by pressureFactor while any owner is full, or this node has unread events.
	pieceEvery     = 4 * time.Millisecond
	pressureFactor = 4
	// piecesAhead is how many pieces the replicas may have yet to apply.
	piecesAhead = 16
	// maxPieceDelay bounds a piece's wait for replicas, or for a node to drop blocks.
	maxPieceDelay = 250 * time.Millisecond
)

// dumpLoader is a loop's queue of the dumps that have arrived. It paces their pieces.
type dumpLoader struct {
	loop      *loop           // constant
	queue     []*dumpRecovery // each has a load
	scheduled bool            // loadNext will run
	spent     int             // steps since the latest delay
	began     time.Time       // of the latest piece
	marks     []uint64        // the writer's Written count after each recent piece
	piece     dump.Piece
	headroom  dump.Headroom
}

// load is a dump that has arrived.
type load struct {
	rawBatch   // without a payload
	cache      *dump.Cache
	tr         *translate.Translator // the translator that the dump is being loaded into; nil = not begun
	restricted bool                  // only the blocks in demand are loaded
	uncompared int                   // see translate.Translator.Retain
}

// measureHeadroom returns the current memory of this node and the other owners.
func (q *dumpLoader) measureHeadroom(now time.Time) *dump.Headroom {
	l := q.loop
	var owners []budget.Usage
	known := true
	if l.m.deps.OwnersUsage != nil {
		owners, known = l.m.deps.OwnersUsage()
	}
	q.headroom.Observe(now, l.m.Usage(), owners, known)
	return &q.headroom
}

// receive queues the dump in a reply for loading. If the stream has already applied all that the dump covers, the reply
// only ends the replay.
func (d *dumpRecovery) receive(reply replayReply) {
	st := d.st
	r := st.rep
	l := st.src.loop
	r.bytes += int64(reply.Cache.Blocks() * dump.BlockBytes)
	if !st.OnCache(reply.Seq) {
		r.dump(reply.rawBatch)
		r.OnReply(replayReply{Type: replyEnd})
		return
	}
	st.acceptRun()
	r.ended = true
	d.load = &load{rawBatch: reply.rawBatch, cache: reply.Cache}
	if len(l.loader.queue) == 0 {
		l.m.loadingLoops.Add(1)
	}
	l.loader.queue = append(l.loader.queue, d)
	l.loader.schedule(0)
}

// loadingFor is how long after its latest progress a node counts as Loading.
const loadingFor = 5 * time.Second

// Loading reports whether the node is reading or applying the first dumps of warm workers, or dumps that restore
// dropped blocks. That work ends by itself. Dumps for gaps do not count, because a slow node causes its own gaps.
func (m *Manager) Loading() bool {
	at := m.loadedAt.Load()
	return at != nil && time.Since(*at) < loadingFor
}

// noteLoading records the progress of a dump for Manager.Loading.
func (d *dumpRecovery) noteLoading(now time.Time) {
	if d.st.Phase == ingest.StreamJoining || d.refills {
		d.st.src.loop.m.loadedAt.Store(new(now))
	}
}

// tick resumes dumps that have waited for their slots, and frees the buffer of an idle loader.
func (q *dumpLoader) tick(now time.Time) {
	if now.Sub(q.began) > loadingFor {
		q.piece = dump.Piece{}
	}
	q.schedule(0)
}

// loadable reports whether a dump has arrived, and the stream's slot can write.
func (d *dumpRecovery) loadable() bool {
	sl := d.st.src.sole
	return d.load != nil && sl != nil && sl.Phase.Writes()
}

func (q *dumpLoader) schedule(after time.Duration) {
	if !q.scheduled && len(q.queue) > 0 {
		q.scheduled = true
		q.loop.tl.AfterFunc(after, q.loadNext)
	}
}

// loadNext applies one piece of the oldest loadable dump, and schedules itself again. Small dumps follow each other
// without a delay until they add up to pieceSteps.
func (q *dumpLoader) loadNext() {
	l := q.loop
	now := l.tl.Now()
	q.scheduled = false
	i := slices.IndexFunc(q.queue, (*dumpRecovery).loadable)
	if i < 0 { // the tick tries again
		return
	}
	if q.spent >= pieceSteps {
		if q.delaysPiece(now) {
			q.schedule(pieceEvery / 2)
			return
		}
		q.spent = 0
		q.marks = append(q.marks[max(0, len(q.marks)+1-piecesAhead):], l.w.Written())
	}
	d := q.queue[i]
	q.began = now
	q.spent += d.applyPiece(now)
	d.st.settle()
	q.schedule(time.Microsecond) // not within this round of timers
}

// delaysPiece reports whether the next piece must wait. The wait is longest while an owner is over its budget, or the
// replicas are piecesAhead behind. Unless memory is plentiful, the loops that are loading share one rate.
func (q *dumpLoader) delaysPiece(now time.Time) bool {
	l := q.loop
	delay := pieceEvery
	loops := time.Duration(l.m.loadingLoops.Load())
	switch fill := q.measureHeadroom(now).Fill(); {
	case fill > 1, len(q.marks) == piecesAhead && l.w.Applied() < q.marks[0]:
		delay = maxPieceDelay
	case fill >= budget.FullUtilization, l.cfg.Admission.Pressure().Unread:
		delay *= pressureFactor * loops
	case fill >= budget.TightUtilization/2:
		delay *= loops
	}
	return now.Sub(q.began) < delay
}

// applyPiece applies the next piece of the dump, and returns the steps that it took. After the last piece, the stream
// continues with its live batches.
func (d *dumpRecovery) applyPiece(now time.Time) (steps int) {
	st := d.st
	sl := st.src.sole
	ld := d.load
	piece := &st.src.loop.loader.piece
	switch {
	case ld.tr == sl.Tr:
		sl.Begin()
	case ld.tr != nil: // the incarnation has been replaced
		st.do(st.Become(ingest.EventAbandoned))
		return 0
	case st.Phase == ingest.StreamFetching && !d.admitFetched(now):
		st.do(st.Become(ingest.EventDismissed))
		return 0
	default:
		d.beginLoad(now)
	}
	if ld.uncompared > 0 {
		var out translate.Outcome
		ld.uncompared, steps, out = sl.Tr.Retain(ld.uncompared, pieceSteps, ld.cache.Keep)
		sl.N.Dropped += uint64(out.Dropped)
	}
	unused := ld.cache.Next(piece, pieceSteps-steps, st.src.spec.Group.BlockSize)
	sl.announce(sl.events.Apply(piece.Events, now), now)
	if unused == 0 {
		sl.ContinueLoad()
	}
	if unused == 0 || d.refills {
		d.noteLoading(now)
	}
	sl.End()
	st.src.markDirty()
	if unused > 0 {
		st.src.account()
		sl.report.NoteLoaded(ld.cache.Blocks(), now)
		st.do(st.OnLoaded(st.facts()))
	}
	return pieceSteps - unused
}

// beginLoad moves the stream to the dump's batch, and begins the first piece.
func (d *dumpRecovery) beginLoad(now time.Time) {
	st := d.st
	sl := st.src.sole
	ld := d.load
	st.OnLoad(ld.Seq, ld.Digest)
	st.seen.Add(ld.Seq, ld.Digest)
	st.dropHeldBefore(ld.Seq + 1)
	d.fetch.size = ld.cache.Blocks()
	d.fetch.failures = 0
	ld.tr = sl.Tr
	st.src.n.ReplayedBatches++
	sl.countBatch(ld.cache.Skipped, now)
	sl.report.LastEvent = now
	sl.N.Events[event.Cleared][Applied]++
	sl.N.Shed += ld.cache.Omitted
	sl.BeginLoad(ld.Seq)
	sl.Lacks = ld.cache.Omitted > 0 || ld.restricted
	if sl.Lacks {
		sl.Doubts.Raise(catalog.DoubtMemoryLimit, indexer.AllTiers.Mask())
	}
	sl.doubtSkipped(ld.cache.Skipped)
	sl.heal.Demand = dump.Demand{}
	ld.uncompared = sl.Tr.BeginRetain()
}

// endLoad releases the dump of a replay that has ended, complete or not.
func (d *dumpRecovery) endLoad() {
	q := &d.st.src.loop.loader
	q.queue = slices.DeleteFunc(q.queue, func(o *dumpRecovery) bool { return o == d })
	if len(q.queue) == 0 {
		d.st.src.loop.m.loadingLoops.Add(-1)
	}
	if sl := d.st.src.sole; sl != nil && d.load.tr != nil && d.load.tr == sl.Tr {
		sl.EndLoad()
	}
	d.load = nil
}
