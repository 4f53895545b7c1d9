package stream

import (
	"cmp"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// A handover moves a source to another node without losing its blocks or needing a replay. The successor subscribes and
// buffers batches. The outgoing node freezes its stream at a batch that the successor can continue from, and releases
// the source. The successor then adopts the replicas, and splices its buffer to that batch.
//
// Package transfer makes the decisions. This file supplies its inputs and carries out its actions.

const (
	// subscribeSettle is the time allowed for a subscription to reach the publisher after connecting.
	subscribeSettle = 200 * time.Millisecond
	// quietFor is the idle time after which a stream is assumed to have no batch in flight.
	quietFor = 100 * time.Millisecond
)

// Handover is a planned move of a source from or to this node.
type Handover struct {
	state.Handover
	Source catalog.Source
	// AssignmentEpoch is the source's current assignment epoch.
	AssignmentEpoch uint64
	Incoming        bool // this node is the successor
}

// handover is a source's state in a planned move.
type handover struct {
	Handover                      // from the latest view
	step     proposal             // for Log.AdvanceHandover
	phase    transfer.SourcePhase // changed only by source.become
	// shortBuffer is true if the engine's replay buffer has fewer than orphanReach batches; see orphans.go.
	shortBuffer bool
	handoverPhaseData
}

// handoverPhaseData is reset at every phase change.
type handoverPhaseData struct {
	turn       turn           // Standby: see handoverRounds
	checkDue   bool           // Offering: the check of the replay endpoint has yet to begin; see orphans.go
	wasQuiet   bool           // Offering: the stream was idle at the previous poll
	subscribed time.Time      // Offering: when a poll first saw that the successor has subscribed
	position   state.Position // Frozen: where the stream stopped
	applied    []func() bool  // Frozen, Finishing: each slot's appliedBarrier from the start of the phase
}

// become is the only function that changes a source's phase. It also runs the phase's entry and exit actions.
func (s *source) become(e transfer.SourceEvent) {
	h := &s.hand
	previous := h.phase
	next, ok := previous.Next(e)
	if !ok || next == previous {
		return
	}
	h.phase = next
	h.handoverPhaseData = handoverPhaseData{}
	s.loop.log.Debug("source phase changed", "instance", s.spec.Worker, "source", s.spec.ID, "phase", next)
	s.loop.watch(s)
	switch {
	case next == transfer.Offering:
		h.shortBuffer = false
		h.checkDue = len(s.streams) > 0 && s.streams[0].hasSlot((*slot).replaysOrphans)
	case next == transfer.Frozen:
		s.freeze()
	case previous == transfer.Frozen:
		s.thaw()
	}
	if next == transfer.Frozen || next == transfer.Finishing {
		for _, sl := range s.slots {
			h.applied = append(h.applied, sl.appliedBarrier())
		}
	}
}

// followHandover applies the source's handover state from a new view.
func (s *source) followHandover(next Handover) {
	if next.ID != s.hand.ID {
		s.become(transfer.Closed)
		s.hand.step = proposal{}
	}
	s.hand.Handover = next
	s.become(s.hand.phase.Observe(next.Handover, next.Incoming))
}

// pollHandover advances the handover as far as possible, and reports whether one is in progress.
func (s *source) pollHandover(now time.Time) bool {
	h := &s.hand
	l := s.loop
	if h.phase == transfer.Steady {
		return false
	}
	if h.phase.Successor() {
		s.resumeStreams()
	}
	if h.checkDue {
		s.streams[0].checkForOrphans()
	}
	a := h.phase.Poll(h.Handover.Handover, s.progress(now))
	for ; a.Moves; a = h.phase.Poll(h.Handover.Handover, s.progress(now)) {
		s.become(a.Event)
	}
	// The successor takes the doubts from the catalog, so the release waits for them.
	mayRelease := h.phase.Successor() || s.doubtsCommitted(now)
	if a.Step != 0 && (a.Step != state.HandoverRelease || mayRelease) {
		l.propose(&h.step, a, l.cfg.RetryMin, func(done func(error)) {
			cmd := state.AdvanceHandover{Source: s.spec.ID, AssignmentEpoch: h.AssignmentEpoch, ID: h.ID, Step: a.Step, Position: a.At}
			if a.Step == state.HandoverRelease {
				cmd.Loss = s.lossForSuccessor()
			}
			l.m.deps.Log.AdvanceHandover(cmd, done)
		}, nil)
	}
	return true
}

// lossForSuccessor returns what the successor needs to keep reporting the source's losses.
func (s *source) lossForSuccessor() (loss state.Loss) {
	st := s.streams[0]
	s.account()
	for _, sl := range s.slots {
		sl.report.AddLoss(&loss, state.RankBit(sl.rank), s.loop.tl.Now())
	}
	loss.Silent = st.Endpoint == ingest.EndpointSilent && s.connected
	if st.Provisional() {
		loss.Base = st.Base
	}
	return loss
}

// progress collects the inputs for transfer.SourcePhase.Poll.
func (s *source) progress(now time.Time) transfer.Progress {
	h := &s.hand
	st := s.streams[0]
	ready := s.loop.m.deps.Ready
	// Quiet requires two polls, because after a stall the loop runs the first one before it reads the socket.
	wasQuiet := h.wasQuiet
	h.wasQuiet = now.Sub(s.lastMsg) >= quietFor
	x := transfer.Progress{
		Connected:   s.connected,
		Settled:     min(now.Sub(s.opened), now.Sub(s.lastConn)) >= subscribeSettle,
		Quiet:       wasQuiet && h.wasQuiet,
		Live:        st.liveForHandover(),
		Waiting:     st.Phase == ingest.StreamWaiting || st.heldBySlot(),
		Applied:     !slices.ContainsFunc(h.applied, func(applied func() bool) bool { return !applied() }),
		Cursor:      st.position(),
		Continuable: s.continuable(),
	}
	// Under load, silence and elapsed time prove nothing: batches or the subscription may still be on their way.
	switch {
	case h.phase == transfer.Offering && h.Step == state.HandoverSubscribed && !h.Position.Set:
		h.subscribed = cmp.Or(h.subscribed, now)
		x.Quiet = x.Quiet && st.flow.ConfirmedSince(h.subscribed)
	case h.phase == transfer.Standby:
		x.Settled = x.Settled && st.flow.ConfirmedSince(s.lastConn)
	}
	if h.phase == transfer.Frozen {
		x.Cursor = h.position
	}
	if st.held.len() > 0 {
		x.First = state.Position{Set: true, Sequence: st.held.front().Seq}
	}
	if h.phase == transfer.Standby && x.Subscribed() {
		x.Ready = s.mayPause() && (ready == nil || ready())
	}
	for _, sl := range s.slots {
		x.Busy = x.Busy || !sl.Phase.Writes() || sl.Reg.CatchingUp || sl.heal.Discarding()
		x.Stranded = x.Stranded || sl.Phase == ingest.SlotStranded
	}
	return x
}

// liveForHandover reports whether the stream has applied all batches that it has received, so that it can be frozen.
// The check for the orphans must end first, and so must a probe that delays that check. The check of an endpoint that
// is known to fail does not hold up the handover.
func (st *stream) liveForHandover() bool {
	caughtUp := st.Phase.Current() && !st.Broken && st.held.len() == 0
	checking := st.Phase == ingest.StreamChecking || st.Phase == ingest.StreamProbing && st.src.hand.checkDue
	return caughtUp && (!checking || st.NeedsCheck())
}

// continuable reports whether a successor can rebuild the slots' state from their replicas.
func (s *source) continuable() bool {
	st := s.streams[0]
	if st.hasSlot(func(sl *slot) bool { return !sl.Continuable(sl.events.IndexedGroup()) }) {
		return false
	}
	return !st.Provisional() || st.History == ingest.HistoryShort && s.connected
}

// movable reports whether a handover that began now would keep the source's blocks.
func (s *source) movable() bool {
	subscribed := s.sock != nil && s.connected
	return subscribed && s.streams[0].Phase.Current() && s.continuable()
}

func (st *stream) position() state.Position {
	return state.Position{Set: st.Cursor.Set, Sequence: st.Cursor.Seq, Digest: st.Cursor.Digest}
}

// freeze stops applying batches on the outgoing node, and buffers them instead. It sends each slot's final cursor to
// the owners, and its order of use to the successor.
func (s *source) freeze() {
	st := s.streams[0]
	if st.Phase.Current() {
		st.do(st.Become(ingest.EventHeld))
		s.hand.position = st.position()
	}
	for _, sl := range s.slots {
		sl.FinalCursor(s.loop.tl.Now(), sl.events.IndexedGroup(), sl.replaysOrphans())
	}
	for _, order := range s.ordersOfUse() {
		s.loop.m.deps.Succession.Send(s.hand.To, order)
	}
}

// thaw is called when a source leaves the phase Frozen, as after a cancelled handover. It applies the batches that were
// buffered meanwhile, or handles a connection that was established meanwhile.
func (s *source) thaw() {
	switch st := s.streams[0]; {
	case st.Phase == ingest.StreamWaiting:
		st.do(st.Become(ingest.EventStarted))
		st.settle()
	case s.connected:
		st.onConnect()
	}
}

// splice runs on the successor. It compares the buffered batches with the batch at which the outgoing node has stopped,
// and drops the batches before that one. If the buffer continues that batch, the stream's cursor moves there, and no
// replay is needed. The result tells join how the stream starts.
func (st *stream) splice() transfer.Splice {
	s := st.src
	at := s.hand.Position
	held := &st.held
	disagrees := func(sl *slot) bool {
		p := &sl.adoption.proof
		return !p.Set || p.Seq != at.Sequence || !p.Is(at.Digest)
	}
	o := transfer.Overlap{
		Reconnected: s.n.Disconnects > 0,
		OwnersAgree: !st.Cursor.Set && !st.hasSlot(disagrees),
		OneRun:      s.kind.Dumps(),
	}
	o.Restarted = held.takeRestart()
	// An overflow that ends with the released sequence leaves no gap, so that batch must still be compared.
	if dropped := held.droppedBeforeFront(); dropped.Set && dropped.Sequence == at.Sequence {
		o.Add(dropped, at)
	}
	for i := range held.items {
		o.Add(held.items[i].position(), at)
	}
	outcome := s.hand.phase.Splice(o)
	for outcome != transfer.SpliceRestart && held.len() > 0 && held.front().Seq < at.Sequence {
		held.pop()
	}
	if outcome == transfer.SpliceWait {
		s.become(transfer.Lagged)
		return outcome
	}
	s.become(transfer.Compared)
	if outcome == transfer.SpliceContinue {
		if held.len() > 0 && held.front().Seq == at.Sequence {
			held.pop()
		}
		st.advance(at.Sequence, at.Digest)
		st.History = ingest.HistoryComplete // each slot inherits its own record of missed batches
		st.lastActivity = s.loop.tl.Now()
	}
	return outcome
}
