package ingest

import (
	"slices"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/cluster/ingest/translate"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// This file has both ends of a handover (rules H1 to H4); package state lists its steps. The two
// subscriptions overlap, which proves that the engine run continues without asking for a replay.

const (
	handoverPoll = 10 * time.Millisecond
	// subscribeSettle is how long a subscription may take to reach a publisher after the connection.
	subscribeSettle = 200 * time.Millisecond
	// quietFor is the silence after which a stream is taken to have no batch in flight.
	quietFor = 100 * time.Millisecond
)

// Handover is a planned move of a source from or to this node.
type Handover struct {
	state.Handover
	Source catalog.Source
	// Tenure is the source's present assignment epoch.
	Tenure   uint64
	Incoming bool
}

// handover is a source's part in a planned move.
type handover struct {
	Handover
	// overlap: the successor has not yet compared its buffer with the released position.
	overlap bool
	// lagging: that buffer had batches from before the position, so it will get that batch too.
	lagging bool
	// frozen: the outgoing node buffers batches and writes nothing until the offer ends.
	frozen   bool
	position state.Position // where it froze
	wasQuiet bool           // at the previous poll
	applied  []func() bool  // the owners have applied what this node wrote, by slot
	failed   bool           // the successor could not adopt the replicas

	polling, asked bool
	retryAt        time.Time
}

// standby reports that the source only buffers, because another node still ingests it.
func (h *handover) standby() bool { return h.Incoming && h.Offered() }

// adopting reports that the source was released to this node and the handover is not finished.
func (h *handover) adopting() bool { return h.Incoming && h.Released() }

// SetHandovers tells the manager of all handovers that involve this node. It must be called
// before Reconcile, with the state of the same Raft index.
func (m *Manager) SetHandovers(all []Handover) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.handovers = make(map[uint64]Handover, len(all))
	for _, h := range all {
		m.mu.handovers[h.Source.ID] = h
	}
	for id, e := range m.mu.standby {
		if m.mu.handovers[id].ID != e.handover.ID {
			delete(m.mu.standby, id)
			m.mu.load[e.loop.index]--
			e.loop.tl.Post(func() { e.source.close(func(catalog.Rank) bool { return false }) })
		}
	}
	for _, h := range all {
		if !h.Incoming || !h.Offered() {
			continue
		}
		if m.mu.standby[h.Source.ID] == nil {
			e := &entry{loop: m.loops[m.place(h.Source)]}
			m.mu.standby[h.Source.ID] = e
			e.loop.tl.Post(func() { e.openStandby(h) })
		}
		m.mu.standby[h.Source.ID].tellHandover(h)
	}
}

// tellHandover passes a changed handover on to the source. The caller holds the manager's lock.
func (e *entry) tellHandover(h Handover) {
	if e.handover != h.Handover {
		e.handover = h.Handover
		e.loop.tl.Post(func() { e.source.setHandover(h) })
	}
}

// addHandedOver is add for a source that was released to this node. It reports whether it is one.
// The caller holds the lock.
func (m *Manager) addHandedOver(spec catalog.Source, foreign []uint32, tenure uint64) bool {
	h := m.mu.handovers[spec.ID]
	if !h.Incoming || !h.Released() || h.Tenure != tenure {
		return false
	}
	e := m.mu.standby[spec.ID]
	delete(m.mu.standby, spec.ID)
	if e == nil { // this node skipped the offer in its log
		e = &entry{loop: m.loops[m.place(spec)]}
	}
	e.spec, e.foreign, e.tenure, e.handover = spec, foreign, tenure, h.Handover
	m.mu.entries[spec.ID] = e
	m.mu.byInstance[spec.Instance] = append(m.mu.byInstance[spec.Instance], e)
	m.own(e, nil)
	e.loop.tl.Post(func() {
		overlap := e.source != nil && h.Position.Set
		if e.source == nil {
			e.openStandby(h)
		}
		s := e.source
		s.tenure = tenure
		s.setHandover(h)
		s.hand.overlap = overlap
		e.loop.sources[spec.ID] = s
		s.update(spec, set(foreign))
		s.continueLoss(h.Loss)
		s.publish(e.loop.tl.Now())
	})
	return true
}

// openStandby subscribes without slots. The source is in no loop's list until it is released.
func (e *entry) openStandby(h Handover) {
	e.source = newSource(e.loop, e, h.Source, 0)
	e.source.setHandover(h)
	e.source.open()
}

// setHandover takes a newer state of the source's handover.
func (s *source) setHandover(next Handover) {
	h := &s.hand
	if next.ID != h.ID {
		frozen := h.frozen
		*h = handover{polling: h.polling}
		if frozen {
			s.thaw()
		}
	}
	h.Handover, h.retryAt = next, time.Time{}
	if next.ID != 0 && !h.polling {
		h.polling = true
		s.loop.tl.AfterFunc(0, s.pollHandover)
	}
}

// thaw processes what was buffered while the source was frozen.
func (s *source) thaw() {
	switch st := s.streams[0]; {
	case st.state == awaiting:
		st.state = live
		st.settle()
	case s.connected:
		st.onConnect()
	}
}

func (s *source) pollHandover() {
	h, now := &s.hand, s.loop.tl.Now()
	if h.polling = h.ID != 0; !h.polling {
		return
	}
	s.loop.tl.AfterFunc(handoverPoll, s.pollHandover)
	switch {
	case !h.Incoming:
		s.release(now)
	case h.Offered():
		s.reportSubscribed(now)
	default:
		s.finishHandover()
	}
}

// advance proposes a step. Its effect comes with a view; without one it is proposed again.
func (s *source) advance(step state.HandoverStep, at state.Position) {
	h, l := &s.hand, s.loop
	if h.asked || l.tl.Now().Before(h.retryAt) {
		return
	}
	h.asked = true
	sent := h.Handover.Handover
	cmd := state.AdvanceHandover{Source: s.spec.ID, Tenure: h.Tenure, ID: h.ID, Step: step, Position: at}
	if step == state.HandoverRelease {
		cmd.Loss = s.loss()
	}
	l.m.deps.Handover(cmd, func(error) {
		l.tl.Post(func() {
			if h.asked = h.asked && h.ID != sent.ID; h.Handover.Handover == sent {
				h.retryAt = l.tl.Now().Add(l.cfg.RetryMin)
			}
		})
	})
}

// reportSubscribed tells the outgoing node from which batch on the successor has the stream.
func (s *source) reportSubscribed(now time.Time) {
	var first state.Position
	if held := &s.streams[0].held; held.len() > 0 {
		first = state.Position{Set: true, Sequence: held.front().seq}
	} else if !s.connected || now.Sub(s.lastConn) < subscribeSettle {
		return
	}
	if s.hand.Step != state.HandoverSubscribed || s.hand.Position != first {
		s.advance(state.HandoverSubscribed, first)
	}
}

// release freezes the outgoing source once the successor has all that follows, and gives it up
// once the owners have all that came before (rule H2).
func (s *source) release(now time.Time) {
	h := &s.hand
	if !h.frozen {
		if !s.mayFreeze(now) {
			return
		}
		if !s.continuable() {
			s.advance(state.HandoverForce, state.Position{})
			return
		}
		s.freeze()
	}
	if s.appliedByOwners() {
		s.advance(state.HandoverRelease, h.position)
	}
}

func (s *source) mayFreeze(now time.Time) bool {
	h, st := &s.hand, s.streams[0]
	// Two polls, because after a stall of the loop the first runs before the socket is read.
	wasQuiet := h.wasQuiet
	h.wasQuiet = now.Sub(s.lastMsg) >= quietFor
	for _, sl := range s.slots {
		if sl.waiting || sl.reg.Filling {
			return false
		}
	}
	switch {
	case !s.connected:
		return now.Sub(s.opened) >= subscribeSettle // there is nothing to overlap with
	case h.Step != state.HandoverSubscribed || st.state != live || st.broken || st.held.len() > 0:
		return false
	case h.Position.Set:
		return st.cur.set && st.cur.seq+1 >= h.Position.Sequence
	}
	return wasQuiet && h.wasQuiet
}

// continuable reports whether the replicas hold all that is known of the source's slots.
func (s *source) continuable() bool {
	for _, sl := range s.slots {
		if heir, ok := sl.tr.(translate.Heir); !ok || sl.cursorNote(heir.Sound()) == unsound {
			return false
		}
	}
	return true
}

// freeze stops the stream and tells the owners its exact position.
func (s *source) freeze() {
	h, st := &s.hand, s.streams[0]
	h.frozen = true
	st.dropReplay() // a probe
	if st.state == live {
		st.state = awaiting
		h.position = state.Position{Set: st.cur.set, Sequence: st.cur.seq, Digest: st.cur.digest}
	}
	for _, sl := range s.slots {
		_, orphans := sl.tr.(translate.Heir).Orphaned()
		switch {
		case orphans && sl.canBeFilled(): // a replay from before them brings them again (rule N9)
			sl.heir.told = 0
			sl.tellCursor()
		case st.cur.set && !st.cur.inherited && !sl.heir.unproved:
			s.loop.m.deps.Cursor(sl.cursor(indexer.Sequence(st.cur.seq, 0), st.cur.digest, sl.cursorNote(true)))
		}
	}
}

// appliedByOwners reports whether the owners have applied all that was sent before its first call.
func (s *source) appliedByOwners() bool {
	h := &s.hand
	if h.applied == nil {
		for _, sl := range s.slots {
			h.applied = append(h.applied, sl.reach())
		}
	}
	return !slices.ContainsFunc(h.applied, func(applied func() bool) bool { return !applied() })
}

// finishHandover ends the handover once the owners have carried their replicas into this epoch.
func (s *source) finishHandover() {
	st := s.streams[0]
	if s.hand.failed {
		s.advance(state.HandoverForce, state.Position{})
		return
	}
	if s.goOn(); st.state != awaiting && !st.takingOver() && s.appliedByOwners() {
		s.advance(state.HandoverFinish, state.Position{})
	}
}

// adoptedInHandover takes the place of inherit. After a failure the slot keeps waiting: it must
// not start over before the log marks it as catching up.
func (sl *slot) adoptedInHandover(in Inheritance, err error) (ok bool) {
	empty := !slices.ContainsFunc(in.Parts, func(p translate.Inherited) bool { return len(p.Stretches) > 0 })
	switch {
	case err != nil:
	case empty && len(in.Cursors) == 0: // the engine has not published yet
		sl.tr = sl.newTranslator()
	default:
		err = sl.inherit(in)
		sl.used = err == nil
	}
	if err != nil {
		sl.src.hand.failed = true
		sl.src.note("handover failed: the stream fails over instead", "rank", sl.rank, "error", err)
	}
	return err == nil
}

// joinHandover takes the place of join while a handover decides how the stream continues, and
// reports whether it did.
func (st *stream) joinHandover() bool {
	h := &st.src.hand
	if h.standby() || h.frozen {
		st.state = awaiting
		return true
	}
	if !h.overlap || st.takingOver() {
		return false
	}
	at, held := h.Position, &st.held
	// The outgoing node has handled every restart and reconnection that precedes its last batch.
	buffered := held.skipTo(func(r raw) bool { return r.seq == at.Sequence && xxh3.Hash(r.payload) == at.Digest })
	if held.len() > 0 && held.front().back && st.canReplay() {
		// That batch may still be in flight. The replay shows on which side of it the restart lies.
		held.front().back, h.overlap = false, false
		return false
	}
	for held.len() > 0 && !held.front().back && held.front().seq < at.Sequence {
		held.pop()
		h.lagging = true
	}
	if h.overlap = st.ownersAreAt(at) && (buffered || st.src.n.Disconnects == 0); !h.overlap {
		return false
	}
	if h.lagging && held.len() == 0 {
		st.state = awaiting
		return true
	}
	h.overlap = false
	if held.len() > 0 {
		switch first := held.front(); {
		case first.back, first.seq == at.Sequence && xxh3.Hash(first.payload) != at.Digest:
			return false
		case first.seq == at.Sequence:
			held.pop()
		}
	}
	st.advance(at.Sequence, at.Digest)
	st.late = false // the slots inherit whether they have missed batches
	st.verify(at.Sequence, at.Digest)
	st.state, st.heard = live, st.src.loop.tl.Now()
	st.src.over.replayed(0)
	return true
}

// ownersAreAt reports whether every slot has inherited exactly the batches up to a position.
func (st *stream) ownersAreAt(at state.Position) bool {
	for _, sl := range st.src.slots {
		if h := &sl.heir; !h.unproved || h.proof.seq != at.Sequence || !h.proof.is(at.Digest) {
			return false
		}
	}
	return !st.cur.set
}
