package receive

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/link"
)

func ackAfterApply(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	before := a.acked()
	w.index.shut()
	for range 20 {
		a.send(wire.AppendFrame(nil, s.frame(0, 1)))
	}
	time.Sleep(500 * time.Millisecond)
	if n := a.acked(); n != before {
		return fmt.Errorf("%d acknowledged, %d applied", n, before)
	}
	w.index.open()
	return errors.Join(a.awaitAcks(), w.wantReadable("at last", s, 0))
}

func sessionChange(w *world) error {
	_, s, err := opened(w)
	if err != nil {
		return err
	}
	a := w.start("a") // restarts the sender with a new boot ID
	// The old session ends with the first message of the new one.
	if !w.await(func() bool { return w.owner.Stats().Readable == 0 }) {
		return errors.New("what the old session carried is readable")
	}
	if err := errors.Join(w.wantUnreadable("new session", s, 0), w.wantUnreadable("new session", s, 5)); err != nil {
		return err
	}
	have := w.have(s, 0)
	lost := *s
	a.send(wire.AppendFrame(nil, lost.drop(0, 1)))
	if err := a.awaitAcks(); err != nil {
		return err
	}
	if w.have(s, 0) != have {
		return errors.New("a frame of the new session was applied to a replica of the old one")
	}
	if l := w.owner.AppliedPositions(s.SlotIncarnation); slices.ContainsFunc(l.Replicas, func(c wire.AppliedPosition) bool { return c.Current }) {
		return fmt.Errorf("current replicas %+v", l.Replicas)
	}
	for _, p := range s.resyncPayloads(0) {
		a.send(p)
	}
	a.send(wire.AppendFrame(nil, s.frame(0, 1)))
	if err := a.awaitAcks(); err != nil {
		return err
	}
	if st := w.owner.Stats(); st.Sessions != 1 || st.Replicas != 1 {
		return fmt.Errorf("stats %+v", st)
	}
	w.index.mu.Lock()
	writers := w.index.mu.writers
	w.index.mu.Unlock()
	if writers != 2 {
		return fmt.Errorf("%d writers of the index, want one of the session and one of this node", writers)
	}
	return errors.Join(w.wantReadable("resynced", s, 0), w.wantUnreadable("not resynced", s, 5))
}

// silence partitions the sender from the owner. The sender continues and acknowledges batches without the
// owner, so the replica must stay unreadable until it has applied them.
func silence(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	w.net.CutMesh("a", "o")
	w.net.CutMesh("o", "a")
	if !w.await(func() bool { return a.lapsed() }) {
		return errors.New("a goes on counting on the owner")
	}
	if err := w.wantUnreadable("cut off", s, 0); err != nil {
		return err
	}
	if l := w.owner.AppliedPositions(s.SlotIncarnation); len(l.Replicas) != 2 || l.Replicas[0].Current {
		return fmt.Errorf("positions of lapsed replicas: %+v", l.Replicas)
	}
	old := w.have(s, 0)
	a.send(wire.AppendFrame(nil, s.drop(0, 2))) // counts as acknowledged, because the sender does not wait for the owner
	w.index.shut()
	w.net.HealMesh("a", "o")
	w.net.HealMesh("o", "a")
	if !w.await(func() bool { return w.hub.Current(a.session()) }) {
		return errors.New("the link does not come back")
	}
	mark := w.owner.Mark()
	if w.have(s, 0) != old {
		return errors.New("applied with the gate shut")
	}
	for range 20 {
		time.Sleep(20 * time.Millisecond)
		if err := w.wantUnreadable("received, not applied", s, 0); err != nil {
			return err
		}
	}
	w.index.open()
	if err := a.awaitAcks(); err != nil {
		return err
	}
	if w.readable(s, 0, mark) {
		return errors.New("a query that began before what was missed was applied may use what it read")
	}
	return w.wantReadable("back", s, 0)
}

// session returns the sender's session as the owner sees it.
func (s *sender) session() link.Session {
	s.mu.Lock()
	defer s.mu.Unlock()
	in := s.mu.session
	in.Peer = s.name
	return in
}

func purgeWaits(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	w.index.shut()
	a.send(wire.AppendFrame(nil, s.frame(0, 3)))
	time.Sleep(50 * time.Millisecond)
	done := make(chan error, 1)
	w.owner.Retire(catalog.Retired{Group: uint32(s.Group), Slot: uint32(s.Slot), Incarnation: s.Incarnation}, func(err error) { done <- err })
	time.Sleep(50 * time.Millisecond)
	if err := errors.Join(w.wantUnreadable("retired", s, 0), w.wantUnreadable("retired", s, 5)); err != nil {
		return err
	}
	a.send(wire.AppendFrame(nil, s.frame(0, 3)))
	a.send(wire.AppendOpen(nil, s.SlotIncarnation, 4, list(9)))
	w.index.open()
	if err := errors.Join(<-done, a.awaitAcks()); err != nil {
		return err
	}
	if have := w.have(s, 0) + w.have(s, 5); have != "" {
		return fmt.Errorf("purged, but has %s", have)
	}
	if _, err := w.owner.Adopt(context.Background(), s.SlotIncarnation, 99); !errors.Is(err, ErrIncarnation) {
		return fmt.Errorf("adopt of a retired incarnation: %v", err)
	}
	return w.wantUnreadable("retired", s, 9)
}

func successiveIncarnations(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	done := make(chan error, 1)
	w.owner.Retire(catalog.Retired{Group: uint32(s.Group), Slot: uint32(s.Slot), Incarnation: s.Incarnation}, func(err error) { done <- err })
	if err := <-done; err != nil {
		return err
	}
	next := newStream(3, 20, 1) // epochs are compared only within an incarnation
	a.send(wire.AppendOpen(nil, next.SlotIncarnation, 1, list(0)))
	a.send(wire.AppendFrame(nil, next.frame(0, 2)))
	a.send(wire.AppendFrame(nil, s.frame(0, 2)))
	if err := errors.Join(a.awaitAcks(), w.wantReadable("next incarnation", next, 0), w.wantUnreadable("old incarnation", s, 0)); err != nil {
		return err
	}
	// A late retirement of the old incarnation does not affect the new one.
	w.owner.Retire(catalog.Retired{Group: uint32(s.Group), Slot: uint32(s.Slot), Incarnation: s.Incarnation}, func(err error) { done <- err })
	return errors.Join(<-done, w.wantReadable("still", next, 0))
}

func peerForgotten(w *world) error {
	_, s, err := opened(w)
	if err != nil {
		return err
	}
	w.owner.Forget("a")
	w.owner.Forget("nobody")
	if !w.await(func() bool { st := w.owner.Stats(); return st.Replicas == 0 && st.Sessions == 0 }) {
		return fmt.Errorf("stats %+v", w.owner.Stats())
	}
	return errors.Join(w.wantUnreadable("forgotten", s, 0), w.wantUnreadable("forgotten", s, 5))
}
