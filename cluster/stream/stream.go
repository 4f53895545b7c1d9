package stream

import (
	"net/netip"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/cluster/stream/internal/diagnose"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// stream is one sequence of batches: all messages of a dialing socket, or those of one rank of a pushing source.
// The embedded ingest.Sequencer makes the decisions; stream supplies its inputs and carries out each Step.
type stream struct {
	ingest.Sequencer
	src   *source        // constant
	rank  int64          // the rank of a pushing engine; -1 = the stream carries all ranks of a dialing source
	slots []*slot        // the slots that the stream feeds; see source.setSlots
	seen  ingest.Digests // of the latest applied batches
	held  backlog        // live batches that wait for a replay, an adoption or a handover
	rep   *replay        // the open replay request; nil = none
	dumps *dumpRecovery  // nil unless the engine can dump its cache

	flow flow // the lag of the current connection

	// A pushing engine that restarts must connect again, so a change in the source's connection counts warns that the
	// publisher may have been replaced. These are the counts at the cursor's batch, at the latest live batch, and at a
	// conflict.
	cursorConns, arrivedConns, conflictConns connCounts
	sender                                   netip.AddrPort // the connection of the latest pushed batch

	// The size of the engine's replay buffer shows only after it has rolled over: a full replay then begins late.
	// oldest is the first batch of such a replay while it runs, and depth the latest estimate; 0 = none.
	oldest, depth uint64

	overlap       time.Time        // until this time, live batches may still arrive that a replay has already applied
	rebased       time.Time        // time of the latest rebase
	sawOwnTopic   bool             // the replay endpoint has sent a batch with the registered topic
	otherTopic    string           // warning about another topic that the replay endpoint sent during this connection
	oversized     diagnose.Message // warning about the latest batch above Config.MaxMessage
	replayFailure diagnose.Failure // why the replay endpoint cannot be reached

	lastActivity time.Time     // latest live batch, finished replay or probe; probeDelay counts from here
	probeDelay   time.Duration // until the next probe; 0 = not scheduled
	checkWait    time.Duration // backoff of the checks of a failed replay endpoint
	checkAt      time.Time     // time of the next check; zero = not scheduled
}

func (s *source) addStream(rank int64) *stream {
	st := &stream{src: s, rank: rank, held: s.loop.newBacklog()}
	st.flow = s.loop.intake.NewFlow(st)
	st.dumps = newDumpRecovery(st)
	s.streams = append(s.streams, st)
	s.setSlots(s.slots)
	return st
}

// used reports whether any slot of the stream may hold blocks.
func (st *stream) used() bool { return st.hasSlot(func(sl *slot) bool { return sl.Used }) }

// facts collects what the Sequencer needs to know about the source, the configuration and the buffered batches.
func (st *stream) facts() ingest.StreamFacts {
	s := st.src
	cfg := s.loop.cfg
	f := ingest.StreamFacts{
		Endpoint: s.replayEndpoint(st.rank) != "",
		Attempts: cfg.ReplayAttempts,
		Keep:     cfg.OnLoss == KeepOnLoss,
		Dumps:    st.dumps.available(),
		Hurried:  s.loop.tl.Now().Sub(st.rebased) < cfg.RestartBackoff,
		Pushed:   s.bound != nil,
		Opened:   s.connCounts().connects > st.cursorConns.connects,
		Replaced: s.replaced(st.cursorConns),
	}
	if st.held.len() > 0 {
		f.Held = ingest.OptionalSeq{Set: true, Seq: st.held.front().Seq}
		f.Overflowed = st.held.front().afterDrop
	}
	return f
}

// do carries out a decision of the Sequencer. It ends the open replay, updates counters and conditions, and then clears
// the slots or opens the next replay if the step says so. step.Fate says what becomes of the current batch, and is left
// to the caller.
func (st *stream) do(step ingest.Step) {
	s := st.src
	r := st.rep
	if step == (ingest.Step{Fate: step.Fate}) {
		return
	}
	s.markDirty()
	if !step.Bypassed || step.Event != 0 { // a gap does not outdate the dump that is on its way
		st.dropReplay()
	}
	if step.Bypassed {
		st.acceptRun()
		s.sole.Announce()
	}
	if step.Failure == ingest.FailureTooLarge {
		s.n.ReplayOversized++
	} else if step.Failed {
		s.n.ReplayFailed[step.Failure]++
	}
	switch step.Event {
	case ingest.EventStarted:
		s.noteResumed()
	case ingest.EventJoined, ingest.EventAbandoned:
		st.updateCondition()
	case ingest.EventFinished:
		st.updateCondition()
		if st.oldest != 0 && st.Cursor.Seq >= st.oldest {
			st.depth = st.Cursor.Seq - st.oldest + 1
		}
		st.oldest = 0
		st.disprove("")
		s.noteResumed()
		st.lastActivity = s.loop.tl.Now()
		st.cursorConns = r.connCounts
		st.overlap = st.lastActivity.Add(3 * s.loop.cfg.ReplayTimeout)
	}
	if step.Why != "" {
		st.rebase(step)
	} else if step.Ask {
		st.begin()
	}
}

// stop handles the end of the subscription's connection.
func (st *stream) stop() {
	st.do(st.OnDisconnect(st.used()))
	st.flow.OnDisconnect()
	st.held.clear()
	// The next connection may reach another process.
	st.otherTopic = ""
	st.checkWait = 0
	st.checkAt = time.Time{}
}

// onConnect starts the stream on a new connection, or continues it after a lost one.
func (st *stream) onConnect() {
	if st.Broken {
		st.reconnect()
	} else {
		st.join()
	}
	st.settle()
}

// reconnect continues a stream whose connection was lost. A handover's successor may have lost it before the splice.
// The stream then has no cursor yet, and resumes at the proof batch of its adopted slots.
func (st *stream) reconnect() {
	if st.CanReplay(st.facts()) && st.hasSlot(func(sl *slot) bool { return sl.Phase == ingest.SlotUnproved }) {
		st.resumeAtProof()
	}
	st.do(st.OnReconnect(st.facts()))
}

// join starts a stream that is idle or waiting. On a handover's successor, it first tries to splice the buffered
// batches to the released one. Otherwise a stream with adopted slots resumes at their proof batch. The stream waits,
// and buffers its batches, while its handover or the adoption of a slot is incomplete.
func (st *stream) join() {
	h := &st.src.hand
	outcome := transfer.SpliceProve
	if h.phase.Compares() && !st.heldBySlot() {
		outcome = st.splice()
	}
	proved := outcome == transfer.SpliceContinue
	waits := h.phase.Buffers() || outcome == transfer.SpliceWait
	needsProof := h.Position.Set && !proved // only a replay can give the proof, so a silent endpoint is tried again
	if h.phase.Successor() && h.Loss.Silent && !needsProof {
		st.Endpoint = ingest.EndpointSilent
	}
	if !waits && !proved {
		st.resumeAtProof()
	}
	if h.phase.Successor() && h.Loss.Base > 0 && st.Cursor.Set {
		st.History = ingest.HistoryShort
		st.Base = h.Loss.Base
	}
	if waits || st.heldBySlot() {
		st.do(st.Become(ingest.EventHeld))
	} else {
		st.do(st.Start(st.facts(), proved))
	}
}

// onLive handles a batch from the subscription. If the stream is current and has nothing buffered, the batch goes
// straight to handle. Otherwise it is buffered until a replay, an adoption or a handover has ended. b is the batch's
// content if the caller has already decoded it, and otherwise nil.
func (st *stream) onLive(in rawBatch, b *event.Batch) {
	s := st.src
	seq := in.Seq
	st.lastActivity = s.lastMsg
	st.probeDelay = 0
	st.flow.OnBatch(s.lastMsg, in.Time)
	st.forgetOldRun()
	back := st.Arrive(seq)
	st.arrivedConns = s.connCounts()
	switch {
	case st.Phase == ingest.StreamProbing:
		st.do(st.Become(ingest.EventDismissed))
	case st.Phase != ingest.StreamConflicted:
	case s.connCounts() == st.conflictConns:
		s.n.Conflicts++
		return
	default: // a publisher came or went
		st.do(st.Become(ingest.EventParted))
		st.join()
	}
	if st.Phase.Current() && st.held.len() == 0 {
		back = back || st.held.back // a dropped batch has revealed a restart
		st.held.back = false
		st.held.afterDrop = false
		if st.handle(in, back, b) {
			if st.flow.Watched() {
				st.stopAtOverlap(seq)
			}
			return
		}
		back = false // the step has handled the lower sequence, and the stream resumes at this batch
	}
	if back && s.bound == nil {
		// The buffered batches belong to an engine run that has ended. A replay may already return the new run,
		// and would be mistaken for the history of those batches.
		st.held.clear()
	}
	if st.Phase.Replays() && st.dumps.available() {
		st.acceptRun()
		if st.rep.turn == waitsForTurn { // the replay has not been requested yet, so its response will include these batches
			st.held.clear()
		}
	}
	s.n.Overflow += uint64(st.held.push(bufferedBatch{rawBatch: in, back: back}))
	st.do(st.Merge(st.facts()))
	st.settle()
}

// forgetOldRun drops a pushing source's buffered batches if a publisher may have been replaced since they
// arrived. A replay would describe the new engine run, and must not be merged with them.
func (st *stream) forgetOldRun() {
	if st.src.replaced(st.arrivedConns) && st.Arrived.Set {
		st.held.clear()
		st.Arrived.Set = false
	}
}

// dropHeldBefore drops the buffered batches of this engine run that precede seq.
func (st *stream) dropHeldBefore(seq uint64) {
	for st.held.len() > 0 && st.held.front().Seq < seq && !st.held.front().back {
		st.held.pop()
	}
}

// settle processes the buffered batches as far as the phase allows. Every event handler calls it last.
func (st *stream) settle() {
	st.forgetOldRun()
	for st.Phase.Current() && st.held.len() > 0 {
		r := st.held.pop()
		if !st.handle(r.rawBatch, r.back, nil) {
			r.back = false
			st.held.unpop(r)
		}
		if st.Phase == ingest.StreamConflicted {
			st.src.n.Conflicts += uint64(st.held.clear())
		}
	}
}

// handle checks the sequence of one live batch, and applies or drops the batch. It returns false if the caller
// must buffer the batch and retry it after the phase has changed.
func (st *stream) handle(in rawBatch, back bool, b *event.Batch) bool {
	s := st.src
	seq := in.Seq
	if !back && st.Continues(seq) && !s.replaced(st.cursorConns) {
		st.process(in, b, false)
		return true
	}
	known, ok := st.seen.Get(seq) // a source with dumps cannot restart, so its repeats need no digest
	before := st.Cursor.Seq
	step := st.OnBatch(st.facts(), ingest.LiveBatch{
		Seq:       seq,
		Back:      back,
		Repeated:  ok && known == in.Digest || s.kind.Dumps(),
		Overtaken: !ok && s.loop.tl.Now().Before(st.overlap),
	})
	if step.Event == ingest.EventSkipped || step.Bypassed || step.Cause == ingest.CauseGap {
		s.n.Gaps++
		s.fail("gap: batch %d came after %d", seq, before)
	}
	st.do(step)
	switch {
	case step.Fate == ingest.FateApply:
		st.process(in, b, false)
	case step.Fate == ingest.FateRepeat:
		s.n.Duplicates++
	case step.Event == ingest.EventCollided:
		s.n.Conflicts++
		st.conflictConns = s.connCounts()
		s.fail("two publishers send as rank %d on %s; give each its own topic", st.rank, s.spec.Endpoint)
	default:
		return false
	}
	return true
}

// process decodes and delivers the stream's first batch, or the one that follows its cursor.
func (st *stream) process(in rawBatch, b *event.Batch, fromReplay bool) {
	s := st.src
	seq := in.Seq
	var err error
	if b == nil {
		b, err = s.decode(in, s.sole)
	}
	if err != nil {
		step := st.OnUnreadable(st.facts(), seq, !fromReplay)
		if !step.Ask {
			s.n.Undecodable++
		}
		st.do(step)
		return
	}
	if b.Trailing {
		s.n.Trailing++
	}
	rank, ok := s.rankOf(b)
	var sl *slot
	switch {
	case ok:
		sl = s.slot(rank)
		if sl == nil && len(b.Events) > 0 {
			sl = s.discover(rank)
		}
	case len(b.Events) > 0 || b.LostRemovals > 0:
		s.n.NoRank++
		s.fail("batch %d names no rank, and %d are registered", seq, len(s.spec.Ranks))
		removes := b.LostRemovals > 0 || slices.ContainsFunc(b.Events, func(ev event.Event) bool { return ev.Kind != event.Stored })
		if removes && st.used() {
			st.do(st.Clear(st.facts(), ingest.CauseUnreadable, seq+1, "a batch with removals names no rank"))
			return
		}
		for _, each := range st.slots {
			each.Doubts.Raise(catalog.DoubtUnusableStores, indexer.AllTiers.Mask())
		}
	}
	st.advance(seq, in.Digest)
	if st.Phase == ingest.StreamFetching {
		st.dumps.noteApplied(in)
	}
	if sl != nil {
		sl.deliver(in, b)
	}
}

// advance moves the cursor to a batch, and checks that batch against the proofs of unproved slots.
func (st *stream) advance(seq, digest uint64) {
	st.Advance(seq, digest)
	st.seen.Add(seq, digest)
	st.cursorConns = st.src.connCounts()
	if st.Phase.Replays() || st.Phase == ingest.StreamProbing {
		st.cursorConns = st.rep.connCounts
	}
	st.verify(seq, digest)
}

// rebase carries out a step after which the stream no longer continues its earlier batches, because the engine has
// restarted or batches are lost. It records the cause for the status, and calls clear for each slot, which normally
// begins a new incarnation. The stream then starts again.
func (st *stream) rebase(step ingest.Step) {
	s := st.src
	cause := step.Cause
	why := step.Why
	if step.Resubscribe {
		s.closeSocket()
		st.held.clear()
		defer s.open()
	}
	switch {
	case st.hasSlot(func(sl *slot) bool { return sl.pool.canReload() }):
		s.lastNote = s.message("%s; the pool's keys are reloaded", why)
	case cause.Loss():
		s.n.Losses++
		s.fail("%s", why)
		if s.loop.cfg.OnLoss != KeepOnLoss {
			s.lastError.Text += ": what the worker held before does not count any more"
		}
	case cause == ingest.CauseUnproved:
		s.n.Restarts++
		s.fail("%s", why)
	case cause == ingest.CauseRefill:
		s.n.Refills++
		s.lastNote = s.message("%s", why)
	default: // earlier errors concern the previous engine run
		s.n.Restarts++
		s.lastError = diagnose.Message{}
		s.lastNote = s.message("the stream started over, as after an engine restart (%s)", why)
	}
	for _, sl := range st.slots {
		sl.Missed = sl.Missed && cause.Loss()
		sl.clear(cause, why)
	}
	st.dropHeldBefore(step.Next)
	st.seen.Reset()
	st.rebased = s.loop.tl.Now()
	if s.engineMayBeUp() && st.Phase == ingest.StreamIdle {
		st.join()
	}
}
