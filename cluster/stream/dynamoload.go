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

// A loop loads one dump at a time, in pieces between the events of its other streams. It first drops the slot's
// blocks that the dump lacks, and then stores those that the slot lacks, so a block that stays always scores.

const (
	// pieceSteps bounds a piece. Comparing a block is one step, and storing it two.
	pieceSteps = 32 << 10
	// pieceEvery bounds the growth of the index between two samples of the memory budget. It is multiplied by
	// pressureFactor while a node is full, or this one has unread events.
	pieceEvery     = 4 * time.Millisecond
	pressureFactor = 4
	// piecesAhead is how many pieces the replicas may have yet to apply.
	piecesAhead = 16
	// maxPieceDelay bounds a piece's wait for replicas, or for a node to drop blocks.
	maxPieceDelay = 250 * time.Millisecond
)

// loader is a loop's queue of dumps.
type loader struct {
	queue     []*replay // each has a load
	scheduled bool      // loadNext will run
	spent     int       // steps since the latest delay
	began     time.Time // of the latest piece
	marks     []uint64  // the writer's Written count after each recent piece
	piece     dump.Piece
	headroom  dump.Headroom
}

// load is a dump that has arrived.
type load struct {
	rawBatch   // without a payload
	cache      *dump.Cache
	tr         *translate.Translator // that it is being loaded into; nil = not begun
	restricted bool                  // only the blocks in demand are loaded
	uncompared int                   // see translate.Translator.Retain
}

// onCache queues a dump, unless the stream has all of it.
func (r *replay) onCache(reply replayReply) {
	st := r.st
	l := st.src.loop
	r.bytes += int64(reply.Cache.Blocks() * dump.BlockBytes)
	if !st.OnCache(reply.Seq) {
		r.dump(reply.rawBatch)
		r.OnReply(replayReply{Type: replyEnd})
		return
	}
	st.acceptRun()
	r.ended = true
	r.load = &load{rawBatch: reply.rawBatch, cache: reply.Cache}
	if len(l.loader.queue) == 0 {
		l.m.loadingLoops.Add(1)
	}
	l.loader.queue = append(l.loader.queue, r)
	l.scheduleLoad(0)
}

// loadingFor is how long after its latest progress a node counts as Loading.
const loadingFor = 5 * time.Second

// Loading reports whether the node is reading or applying the first dumps of warm workers, or those that return dropped
// blocks. That load passes, unlike the dumps for gaps, which a slow node causes itself.
func (m *Manager) Loading() bool {
	at := m.loadedAt.Load()
	return at != nil && time.Since(*at) < loadingFor
}

func (r *replay) noteLoading(now time.Time) {
	if r.st.Phase == ingest.StreamJoining || r.refills {
		r.st.src.loop.m.loadedAt.Store(new(now))
	}
}

// tickLoader resumes dumps that have waited for their slots, and frees the buffer of an idle loader.
func (l *loop) tickLoader(now time.Time) {
	if now.Sub(l.loader.began) > loadingFor {
		l.loader.piece = dump.Piece{}
	}
	l.scheduleLoad(0)
}

// loadable reports whether the replay has a dump, and a slot that can take it.
func (r *replay) loadable() bool {
	sl := r.st.src.sole
	return r.load != nil && sl != nil && sl.Phase.Writes()
}

func (l *loop) scheduleLoad(after time.Duration) {
	if q := &l.loader; !q.scheduled && len(q.queue) > 0 {
		q.scheduled = true
		l.tl.AfterFunc(after, l.loadNext)
	}
}

func (l *loop) loadNext() {
	q := &l.loader
	now := l.tl.Now()
	q.scheduled = false
	i := slices.IndexFunc(q.queue, (*replay).loadable)
	if i < 0 { // the tick tries again
		return
	}
	if q.spent >= pieceSteps {
		if l.delaysPiece(now) {
			l.scheduleLoad(pieceEvery / 2)
			return
		}
		q.spent = 0
		q.marks = append(q.marks[max(0, len(q.marks)+1-piecesAhead):], l.w.Written())
	}
	r := q.queue[i]
	q.began = now
	q.spent += r.loadPiece(now)
	r.st.settle()
	l.scheduleLoad(time.Microsecond) // not within this round of timers
}

// delaysPiece reports whether the next piece must wait. The loops share one rate unless memory is plentiful.
func (l *loop) delaysPiece(now time.Time) bool {
	q := &l.loader
	delay := pieceEvery
	loops := time.Duration(l.m.loadingLoops.Load())
	switch fill := l.headroom(now).Fill(); {
	case fill > 1, len(q.marks) == piecesAhead && l.w.Applied() < q.marks[0]:
		delay = maxPieceDelay
	case fill >= budget.FullUtilization, l.cfg.Admission.Pressure().Unread:
		delay *= pressureFactor * loops
	case fill >= budget.TightUtilization/2:
		delay *= loops
	}
	return now.Sub(q.began) < delay
}

// loadPiece applies the next piece of the dump, and returns its steps.
func (r *replay) loadPiece(now time.Time) (steps int) {
	st := r.st
	sl := st.src.sole
	d := r.load
	piece := &st.src.loop.loader.piece
	switch {
	case d.tr == sl.Tr:
		sl.Begin()
	case d.tr != nil: // the incarnation has been replaced
		st.do(st.Become(ingest.EventAbandoned))
		return 0
	case st.Phase == ingest.StreamFetching && !r.admitFetched(now):
		st.do(st.Become(ingest.EventDismissed))
		return 0
	default:
		r.beginLoad(now)
	}
	if d.uncompared > 0 {
		var out translate.Outcome
		d.uncompared, steps, out = sl.Tr.Retain(d.uncompared, pieceSteps, d.cache.Keep)
		sl.N.Dropped += uint64(out.Dropped)
	}
	unused := d.cache.Next(piece, pieceSteps-steps, st.src.spec.Group.BlockSize)
	sl.announce(sl.events.Apply(piece.Events, now), now)
	if unused == 0 {
		sl.ContinueLoad()
	}
	if unused == 0 || r.refills {
		r.noteLoading(now)
	}
	sl.End()
	st.src.markDirty()
	if unused > 0 {
		st.src.account()
		sl.report.NoteLoaded(d.cache.Blocks(), now)
		st.do(st.OnLoaded(st.facts()))
	}
	return pieceSteps - unused
}

// beginLoad moves the stream to the dump's batch, and begins the first piece.
func (r *replay) beginLoad(now time.Time) {
	st := r.st
	sl := st.src.sole
	d := r.load
	st.OnLoad(d.Seq, d.Digest)
	st.seen.Add(d.Seq, d.Digest)
	st.dropHeldBefore(d.Seq + 1)
	st.fetch.size = d.cache.Blocks()
	st.fetch.failures = 0
	d.tr = sl.Tr
	st.src.n.ReplayedBatches++
	sl.countBatch(d.cache.Skipped, now)
	sl.report.LastEvent = now
	sl.N.Events[event.Cleared][Applied]++
	sl.N.Shed += d.cache.Omitted
	sl.BeginLoad(d.Seq)
	sl.Lacks = d.cache.Omitted > 0 || d.restricted
	if sl.Lacks {
		sl.Doubts.Raise(catalog.DoubtMemoryLimit, indexer.AllTiers.Mask())
	}
	sl.doubtSkipped(d.cache.Skipped)
	sl.heal.Demand = dump.Demand{}
	d.uncompared = sl.Tr.BeginRetain()
}

// endLoad releases the dump of a replay that has ended, complete or not.
func (r *replay) endLoad() {
	q := &r.st.src.loop.loader
	q.queue = slices.DeleteFunc(q.queue, func(o *replay) bool { return o == r })
	if len(q.queue) == 0 {
		r.st.src.loop.m.loadingLoops.Add(-1)
	}
	if sl := r.st.src.sole; sl != nil && r.load.tr != nil && r.load.tr == sl.Tr {
		sl.EndLoad()
	}
	r.load = nil
}
