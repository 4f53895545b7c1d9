package receive

import (
	"errors"
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
)

func resyncDuringQuery(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	for range 40 {
		s.frame(0, 1) // these frames are not sent to the owner
	}
	parts := s.resyncPayloads(0)
	if len(parts) < 3 {
		return fmt.Errorf("a resync of %d frames", len(parts))
	}
	for _, p := range parts[:len(parts)-1] {
		a.send(p)
	}
	if err := a.awaitAcks(); err != nil {
		return err
	}
	if err := errors.Join(w.wantUnreadable("being resynced", s, 0), w.wantReadable("the other one", s, 5)); err != nil {
		return err
	}
	mark := w.owner.Mark() // a query begins and reads the tree
	a.send(parts[len(parts)-1])
	if err := a.awaitAcks(); err != nil {
		return err
	}
	if w.readable(s, 0, mark) {
		return errors.New("a query that read the tree in the middle of a resync may use what it read")
	}
	return errors.Join(w.wantReadable("resynced", s, 0), w.wantReadable("the other one", s, 5))
}

func openAfterApply(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	s.frame(0, 2)
	w.index.shut()
	for _, p := range s.resyncPayloads(0) {
		a.send(p)
	}
	a.send(wire.AppendFrame(nil, s.frame(0, 1)))
	for range 20 {
		time.Sleep(20 * time.Millisecond)
		if err := w.wantUnreadable("not applied", s, 0); err != nil {
			return err
		}
	}
	w.index.open()
	return errors.Join(a.awaitAcks(), w.wantReadable("applied", s, 0))
}

func faultDuringResync(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	for range 40 {
		s.frame(0, 1)
	}
	parts := s.resyncPayloads(0)
	a.send(parts[0])
	bad := *s
	a.send(wire.AppendResync(nil, false, false, bad.bad(0)))
	for _, p := range parts[1:] {
		a.send(p)
	}
	if err := a.awaitAcks(); err != nil {
		return err
	}
	if err := errors.Join(w.wantUnreadable("faulty", s, 0), w.wantReported("a", s, 0)); err != nil {
		return err
	}
	for _, p := range s.resyncPayloads(0) {
		a.send(p)
	}
	return errors.Join(a.awaitAcks(), w.wantReadable("resynced again", s, 0), w.wantReadable("the other one", s, 5))
}

func faultOfOpenReplica(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	a.send(wire.AppendFrame(nil, s.bad(5)))
	a.send(wire.AppendFrame(nil, s.frame(5, 1)))
	if err := a.awaitAcks(); err != nil {
		return err
	}
	if err := errors.Join(w.wantUnreadable("faulty", s, 5), w.wantReadable("the other one", s, 0), w.wantReported("a", s, 5)); err != nil {
		return err
	}
	if h := w.reported()[0].h; h.Sequence != 3 || h.AssignmentEpoch != 4 {
		return fmt.Errorf("reported as %+v", h)
	}
	// The fault is reported only once.
	time.Sleep(time.Minute)
	return errors.Join(w.wantReported("a", s, 5), w.wantUnreadable("a minute later", s, 5))
}

func badFormat(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	f := s.frame(5, 1)
	f[6] = 99 // an unknown operation kind
	a.send(wire.AppendFrame(nil, f))
	return errors.Join(a.awaitAcks(), w.wantUnreadable("faulty", s, 5), w.wantReadable("the other one", s, 0), w.wantReported("a", s, 5))
}

func reopen(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	a.send(wire.AppendOpen(nil, s.SlotIncarnation, 4, list(0, 6)))
	if err := a.awaitAcks(); err != nil {
		return err
	}
	// Empty replicas may be opened again, even by a new session.
	b := w.start("a")
	b.send(wire.AppendOpen(nil, s.SlotIncarnation, 4, list(6)))
	return errors.Join(w.wantUnreadable("has content", s, 0), w.wantReported("a", s, 0), b.awaitAcks(), w.wantReadable("empty", s, 6))
}

func faultReportRetried(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	w.mu.Lock()
	w.mu.refuse = 4
	w.mu.Unlock()
	a.send(wire.AppendFrame(nil, s.bad(0)))
	a.send(wire.AppendFrame(nil, s.bad(5)))
	if err := errors.Join(a.awaitAcks(), w.wantReported("a", s, 0, 5)); err != nil {
		return err
	}
	// A fault is not reported if the replica was resynced meanwhile.
	w.mu.Lock()
	w.mu.refuse, w.mu.broken = 1, nil
	w.mu.Unlock()
	for _, p := range s.resyncPayloads(0) {
		a.send(p)
	}
	a.send(wire.AppendFrame(nil, s.bad(0)))
	if err := a.awaitAcks(); err != nil {
		return err
	}
	for _, p := range s.resyncPayloads(0) {
		a.send(p)
	}
	if err := errors.Join(a.awaitAcks(), w.wantReadable("resynced", s, 0)); err != nil {
		return err
	}
	time.Sleep(time.Minute)
	if got := w.reported(); len(got) != 0 {
		return fmt.Errorf("reported though it was resynced: %+v", got)
	}
	// A fault is not reported to a peer whose session has ended.
	w.mu.Lock()
	w.mu.refuse = 1
	w.mu.Unlock()
	a.send(wire.AppendFrame(nil, s.bad(0)))
	if err := a.awaitAcks(); err != nil {
		return err
	}
	w.owner.Forget("a")
	time.Sleep(time.Minute)
	if got := w.reported(); len(got) != 0 {
		return fmt.Errorf("reported to a session that is over: %+v", got)
	}
	return nil
}

// malformedMessage checks that any unusable message ends its own session and no other. The sender opens a
// new session, and the replicas that it resyncs there are readable.
func malformedMessage(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	c := w.start("c")
	other := newStream(4, 11, 4)
	c.send(wire.AppendOpen(nil, other.SlotIncarnation, 4, list(0)))
	c.send(wire.AppendFrame(nil, other.frame(0, 1)))
	if err := c.awaitAcks(); err != nil {
		return err
	}
	far := wire.SlotIncarnation{Group: 1 << 30, Slot: 1, Incarnation: 1}
	p := wire.NewPacker(0)
	p.AppendFrame(nil, s.frame(0, 1))
	p.Sent()
	for name, payload := range map[string][]byte{
		"no message":                  []byte("what is this"),
		"nothing":                     nil,
		"group out of bounds":         wire.AppendOpen(nil, far, 1, list(0)),
		"slot out of bounds":          wire.AppendOpen(nil, wire.SlotIncarnation{Group: 1, Slot: 1 << 30, Incarnation: 1}, 1, list(0)),
		"partition out of bounds":     wire.AppendOpen(nil, wire.SlotIncarnation{Group: 1, Slot: 9, Incarnation: 1}, 1, list(1<<20)),
		"resync out of bounds":        wire.AppendResync(nil, true, true, clearFrame(newStream(1<<30, 1, 1).header(1<<30))),
		"relies on what never came":   p.AppendFrame(nil, s.frame(0, 1)),
		"packed, and it is cut short": wire.NewPacker(0).AppendFrame(nil, s.frame(0, 1))[:20],
	} {
		before, number := w.owner.Stats(), a.number()
		a.send(payload)
		if !w.await(func() bool { return a.up() && a.number() != number }) {
			return fmt.Errorf("%s: no new session", name)
		}
		if n := w.owner.Stats().Ignored["malformed"] - before.Ignored["malformed"]; n != 1 {
			return fmt.Errorf("%s: %d malformed", name, n)
		}
		if err := errors.Join(w.wantUnreadable(name, s, 0), w.wantUnreadable(name, s, 5), w.wantReadable(name+", another session", other, 0)); err != nil {
			return err
		}
		for _, p := range append(s.resyncPayloads(0), s.resyncPayloads(5)...) {
			a.send(p)
		}
		if err := errors.Join(a.awaitAcks(), w.wantReadable(name+", resynced", s, 0), w.wantReadable(name+", resynced", s, 5)); err != nil {
			return err
		}
	}
	// Out-of-range IDs are ignored in messages that allocate no records.
	a.send(wire.AppendFence(nil, 1, wire.SlotIncarnation{Group: 1 << 30, Slot: 1 << 30, Incarnation: 1}, list(1<<30)))
	a.send(wire.AppendCursor(nil, wire.Cursor{SlotIncarnation: wire.SlotIncarnation{Group: 1 << 30, Slot: 1 << 30, Incarnation: 1}}))
	a.send(wire.AppendFrame(nil, newStream(1<<30, 1, 1).frame(1<<30, 1)))
	return errors.Join(a.awaitAcks(), w.wantReadable("the session goes on", s, 0))
}
