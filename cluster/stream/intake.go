package stream

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/transport"
)

// newIntake connects an intakeLoop to this loop. Only sources that dial their engines can be paused, so Streams omits
// the others.
func (l *loop) newIntake() *intakeLoop {
	return newIntakeLoop(intakeConfig{
		Transport: l.tl,
		Node:      l.cfg.Admission,
		Loops:     l.cfg.Loops,
		Publish:   l.publishLagging,
		Sources:   func() int { return len(l.sources) },
		Frames:    func() (written, applied uint64) { return l.w.Written(), l.w.Applied() },
		Streams: func(yield func(*flow) bool) {
			for _, s := range l.sources {
				if s.sock != nil && !yield(&s.streams[0].flow) {
					return
				}
			}
		},
	})
}

// FlowSocket implements flowOwner.
func (st *stream) FlowSocket() transport.Socket {
	if sock := st.src.sock; sock != nil && sock.CanPing() {
		return sock
	}
	return nil
}

// Move implements flowOwner.
func (st *stream) Move() flowMove {
	switch st.src.hand.phase {
	case transfer.Steady:
		return flowStaying
	case transfer.Frozen:
		return flowFrozen
	}
	return flowMoving
}

// CanFailOver implements flowOwner.
func (st *stream) CanFailOver() bool { return st.src.spec.ReplayEndpoint != "" && !st.Endpoint.Mute() }

// OnLag implements flowOwner.
func (st *stream) OnLag(changed bool) {
	l := st.src.loop
	if now := l.tl.Now(); now.Before(st.overlap) { // the backlog may still hold batches that a replay has applied
		st.overlap = now.Add(3 * l.cfg.ReplayTimeout)
	}
	if changed {
		st.src.markDirty()
	}
}

// DropBacklog implements flowOwner.
func (st *stream) DropBacklog(lag time.Duration) {
	s := st.src
	s.logWarning("dropping a backlog that this node cannot read; see kvcluster status", "lag", lag.Round(time.Second))
	subscriber{s}.OnDisconnect()
	s.outage.Excuse(s.loop.tl.Now())
	s.closeSocket()
	s.open()
}

// OnPong implements transport.SubscribeHandler.
func (c subscriber) OnPong(drained bool) { c.s.streams[0].flow.OnPong(drained) }

// stopAtOverlap is called after each batch of a watched stream. If a handover's successor has buffered the batches from
// seq on, this node need not read the rest of its backlog. stopAtOverlap then advances the handover at once, without
// waiting for the next poll, and pauses the socket.
func (st *stream) stopAtOverlap(seq uint64) {
	s := st.src
	h := &s.hand
	overlaps := h.phase == transfer.Offering && h.Position.Set && seq >= h.Position.Sequence
	if !overlaps || st.FlowSocket() == nil {
		return
	}
	s.pollHandover(s.lastMsg)
	if h.phase == transfer.Frozen {
		st.flow.Pause()
	}
}
