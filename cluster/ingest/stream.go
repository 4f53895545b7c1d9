package ingest

import (
	"bytes"
	"slices"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/sequence"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/transport/engine"
)

// stream is one sequence counter: everything that comes over one connected socket, or one rank of a
// pushing source. It observes for package sequence, which decides, and carries out each Step.
type stream struct {
	sequence.Stream
	src   *source
	rank  int64 // -1: every rank that the batches name
	seen  digests
	held  backlog
	depth replayDepth
	rep   *replay

	// The counters of a pushing source at the cursor's batch, at the latest batch, and at a conflict.
	cursorLinks, arrivedLinks, conflictLinks links

	overlap    time.Time // until then live batches may come that a replay has overtaken
	rebased    time.Time // latest clear
	answered   bool      // the replay endpoint has sent a batch of the registered topic
	otherTopic string    // describes another topic that it sent during this connection
	oversized  remark

	heard                 time.Time // latest sign of life: a live batch, or a replay or probe that ended
	probeWait, probeDelay time.Duration
	checkWait             time.Duration
	checkAt               time.Time // zero = not scheduled
}

func newStream(s *source, rank int64) *stream {
	cfg := s.loop.cfg
	return &stream{src: s, rank: rank, held: backlog{shared: &s.loop.buffers, maxItems: cfg.BufferBatches, maxBytes: cfg.BufferBytes}}
}

// feeds says whether the stream carries a slot's batches.
func (st *stream) feeds(sl *slot) bool { return st.rank < 0 || st.rank == int64(sl.rank) }

// used says whether any slot of the stream may hold something.
func (st *stream) used() bool { return st.hasSlot(func(sl *slot) bool { return sl.used }) }

func (st *stream) facts() sequence.Facts {
	s, cfg := st.src, st.src.loop.cfg
	f := sequence.Facts{
		Endpoint: s.replayEndpoint(st.rank) != "", Attempts: cfg.ReplayAttempts, Keep: cfg.OnLoss == KeepOnLoss,
		Hurried: s.loop.tl.Now().Sub(st.rebased) < cfg.RestartBackoff,
		Pushed:  s.bound != nil, Opened: s.links().connects > st.cursorLinks.connects, Replaced: s.replaced(st.cursorLinks),
	}
	if st.held.len() > 0 {
		f.Held, f.Overflowed = sequence.Mark{Set: true, Seq: st.held.front().seq}, st.held.front().afterDrop
	}
	return f
}

// do carries out a step, except for its Fate.
func (st *stream) do(step sequence.Step) {
	s, r := st.src, st.rep
	if step == (sequence.Step{Fate: step.Fate}) {
		return
	}
	s.markDirty()
	st.dropReplay()
	if step.Failure == sequence.TooLarge {
		s.n.ReplayOversized++
	} else if step.Failed {
		s.n.ReplayFailed[step.Failure]++
	}
	switch step.Event {
	case sequence.Started:
		s.noteResumed()
	case sequence.Joined, sequence.Abandoned:
		st.updateStanding()
	case sequence.Finished:
		st.updateStanding()
		st.depth.ended(st.Cursor.Seq)
		st.disprove("")
		s.noteResumed()
		st.heard, st.cursorLinks = s.loop.tl.Now(), r.links
		st.overlap = st.heard.Add(3 * s.loop.cfg.ReplayTimeout)
	}
	if step.Why != "" {
		st.rebase(step)
	} else if step.Ask {
		st.begin()
	}
}

func (st *stream) stop() {
	st.do(st.OnDisconnect(st.used()))
	st.held.clear()
	st.otherTopic, st.checkWait, st.checkAt = "", 0, time.Time{} // the next connection may reach another process
}

func (st *stream) onConnect() {
	if st.Broken {
		st.do(st.OnReconnect(st.facts()))
	} else {
		st.join()
	}
	st.settle()
}

// join lets the stream go on, unless its handover or its slots make it wait.
func (st *stream) join() {
	h, outcome := &st.src.hand, transfer.SpliceProve
	if h.phase.Compares() && !st.heldBySlot() {
		outcome = st.splice()
	}
	proved, waits := outcome == transfer.SpliceContinue, h.phase.Buffers() || outcome == transfer.SpliceWait
	if h.phase.Successor() && h.Loss.Silent && (proved || !h.Position.Set) { // a proof is worth another try
		st.Endpoint = sequence.Silent
	}
	if !waits && !proved {
		st.resumeAtProof()
	}
	if h.phase.Successor() && h.Loss.Base > 0 && st.Cursor.Set {
		st.History, st.Base = sequence.Short, h.Loss.Base
	}
	if waits || st.heldBySlot() {
		st.do(st.Become(sequence.Held))
	} else {
		st.do(st.Start(st.facts(), proved))
	}
}

// onLive handles a batch from the subscription. b is its content if already decoded.
func (st *stream) onLive(seq uint64, payload []byte, b *engine.Batch) {
	s := st.src
	st.heard, st.probeWait = s.lastMsg, 0
	st.forgetOldRun()
	back := st.Arrive(seq)
	st.arrivedLinks = s.links()
	switch {
	case st.Phase == sequence.Probing:
		st.do(st.Become(sequence.Dismissed))
	case st.Phase != sequence.Conflicted:
	case s.links() == st.conflictLinks:
		s.n.Conflicts++
		return
	default: // a publisher came or went
		st.do(st.Become(sequence.Parted))
		st.join()
	}
	if st.Phase.Current() && st.held.len() == 0 {
		if st.handle(seq, back, payload, b) {
			return
		}
		back = false // judged: it is where the stream goes on
	}
	if back && s.bound == nil {
		// What waits is of a run that is over. A replay may already show the one after it, and
		// would be taken for the beginning of what waits.
		st.held.clear()
	}
	s.n.Overflow += uint64(st.held.push(raw{seq: seq, back: back, payload: bytes.Clone(payload)}))
	st.do(st.Merge(st.facts()))
	st.settle()
}

// forgetOldRun drops what engines that push had said before one connection went and one
// came: a replay since then speaks of the run that there is now.
func (st *stream) forgetOldRun() {
	if st.src.replaced(st.arrivedLinks) && st.Arrived.Set {
		st.held.clear()
		st.Arrived.Set = false
	}
}

// settle processes the buffered batches as far as the phase allows. Every entry from outside ends with it.
func (st *stream) settle() {
	st.forgetOldRun()
	for st.Phase.Current() && st.held.len() > 0 {
		r := st.held.pop()
		if !st.handle(r.seq, r.back, r.payload, nil) {
			r.back = false
			st.held.unpop(r)
		}
		if st.Phase == sequence.Conflicted {
			st.src.n.Conflicts += uint64(st.held.clear())
		}
	}
}

// handle judges one live batch and processes it. It returns false if the batch has to
// be judged again, in another phase.
func (st *stream) handle(seq uint64, back bool, payload []byte, b *engine.Batch) bool {
	s, digest := st.src, xxh3.Hash(payload)
	if !back && st.Continues(seq) && !s.replaced(st.cursorLinks) {
		st.process(seq, digest, payload, b, false)
		return true
	}
	known, ok := st.seen.get(seq)
	before := st.Cursor.Seq
	step := st.OnBatch(st.facts(), sequence.Batch{Seq: seq, Back: back, Repeated: ok && known == digest, Overtaken: !ok && s.loop.tl.Now().Before(st.overlap)})
	if step.Event == sequence.Skipped || step.Cause == sequence.Gap {
		s.n.Gaps++
		s.fail("gap: batch %d came after %d", seq, before)
	}
	st.do(step)
	switch {
	case step.Fate == sequence.Apply:
		st.process(seq, digest, payload, b, false)
	case step.Fate == sequence.Repeat:
		s.n.Duplicates++
	case step.Event == sequence.Collided:
		s.n.Conflicts++
		st.conflictLinks = s.links()
		s.fail("two publishers send as rank %d on %s; give each its own topic", st.rank, s.spec.Endpoint)
	default:
		return false
	}
	return true
}

// process applies a batch that is next in line, or the first.
func (st *stream) process(seq, digest uint64, payload []byte, b *engine.Batch, fromReplay bool) {
	s := st.src
	if b == nil {
		var err error
		if b, err = s.loop.decode(payload, s.only(st.rank)); err != nil {
			step := st.OnUnreadable(st.facts(), seq, !fromReplay)
			if !step.Ask {
				s.n.Undecodable++
			}
			st.do(step)
			return
		}
	}
	if b.Trailing {
		s.n.Trailing++
	}
	rank, ok := s.rankOf(b)
	var sl *slot
	switch {
	case ok:
		if sl = s.slot(rank); sl == nil && len(b.Events) > 0 {
			sl = s.slotOf(rank)
		}
	case len(b.Events) > 0 || b.LostRemovals > 0:
		s.n.NoRank++
		s.fail("batch %d names no rank, and %d are registered", seq, len(s.spec.Ranks))
		removes := b.LostRemovals > 0 || slices.ContainsFunc(b.Events, func(ev engine.Event) bool { return ev.Kind != engine.Stored })
		if removes && st.used() {
			st.do(st.Clear(st.facts(), sequence.Unreadable, seq+1, "a batch with removals names no rank"))
			return
		}
	}
	st.advance(seq, digest)
	if sl != nil {
		sl.deliver(seq, payload, b)
	}
}

// advance moves the cursor.
func (st *stream) advance(seq, digest uint64) {
	st.Advance(seq, digest)
	st.seen.add(seq, digest)
	st.cursorLinks = st.src.links()
	if st.Phase.Replays() || st.Phase == sequence.Probing {
		st.cursorLinks = st.rep.links
	}
	st.verify(seq, digest)
}
