package receive

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
)

func oldEpoch(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	if _, err := w.owner.Adopt(context.Background(), s.SlotIncarnation, 7); err != nil {
		return err
	}
	if err := errors.Join(w.wantUnreadable("fenced off", s, 0), w.wantUnreadable("fenced off", s, 5)); err != nil {
		return err
	}
	want := w.have(s, 0)
	old := *s
	a.send(wire.AppendFrame(nil, old.frame(0, 1)))
	for _, p := range old.resyncPayloads(0) {
		a.send(p)
	}
	a.send(wire.AppendClose(nil, old.SlotIncarnation, 4, list(0)))
	a.send(wire.AppendOpen(nil, old.SlotIncarnation, 4, list(6)))
	a.send(wire.AppendCursor(nil, wire.Cursor{SlotIncarnation: old.SlotIncarnation, AssignmentEpoch: 4, Sequence: 1 << 40}))
	if err := a.awaitAcks(); err != nil {
		return err
	}
	l := w.owner.AppliedPositions(s.SlotIncarnation)
	switch {
	case w.have(s, 0) != want:
		return fmt.Errorf("replica has %s, want %s", w.have(s, 0), want)
	case len(l.Replicas) != 2 || l.Cursor.Sequence != 0:
		return fmt.Errorf("positions %+v", l)
	case w.owner.Stats().Ignored["tenure"] == 0:
		return errors.New("nothing was counted")
	}
	if _, err := w.owner.Adopt(context.Background(), s.SlotIncarnation, 6); !errors.Is(err, ErrAssignmentEpoch) {
		return fmt.Errorf("adopted under an older epoch: %v", err)
	}
	if _, err := w.owner.Adopt(context.Background(), newStream(3, 9, 1).SlotIncarnation, 9); !errors.Is(err, ErrIncarnation) {
		return fmt.Errorf("adopted an older incarnation: %v", err)
	}
	// The sentinel error also survives an RPC.
	_, err = a.call(context.Background(), wire.MethodAdopt, wire.AdoptRequest{SlotIncarnation: s.SlotIncarnation, AssignmentEpoch: 6}.Append(nil))
	if !errors.Is(err, ErrAssignmentEpoch) {
		return fmt.Errorf("call: %v", err)
	}
	b, err := a.call(context.Background(), wire.MethodAdopt, wire.AdoptRequest{SlotIncarnation: s.SlotIncarnation, AssignmentEpoch: 8}.Append(nil))
	if err != nil {
		return err
	}
	if l, err = wire.DecodeAppliedPositions(b); err != nil || len(l.Replicas) != 2 || l.Replicas[1].Sequence != 2 {
		return fmt.Errorf("positions %+v, %v", l, err)
	}
	return nil
}

func adoptWaits(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	w.index.shut()
	a.send(wire.AppendFrame(nil, s.frame(0, 1)))
	a.send(wire.AppendCursor(nil, wire.Cursor{SlotIncarnation: s.SlotIncarnation, AssignmentEpoch: 4, Sequence: s.seq, Digest: 5}))
	time.Sleep(50 * time.Millisecond)
	opening := time.AfterFunc(100*time.Millisecond, w.index.open)
	defer opening.Stop()
	l, err := w.owner.Adopt(context.Background(), s.SlotIncarnation, 9)
	if err != nil {
		return err
	}
	if have, want := w.have(s, 0), s.want(0); have != want {
		return fmt.Errorf("adopted with %s in the replica; of its position it has %s", have, want)
	}
	if len(l.Replicas) != 2 || l.Replicas[0].Sequence != 3 || l.Replicas[1].Sequence != 2 || l.Cursor.Sequence != 3 || l.Cursor.Digest != 5 {
		return fmt.Errorf("positions %+v", l)
	}
	return nil
}

// failoverByResync has c take over a slot while frames from a are in flight to the index.
func failoverByResync(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	c := w.start("c")
	w.stallFrames(a, s)
	next := c.failOver(s, 6)
	w.index.open()
	if err := errors.Join(a.awaitAcks(), c.awaitAcks(), w.wantReadable("taken over", next, 0)); err != nil {
		return err
	}
	a.send(wire.AppendFrame(nil, s.frame(0, 1)))
	c.send(wire.AppendFrame(nil, next.frame(0, 1)))
	return errors.Join(a.awaitAcks(), c.awaitAcks(), w.wantReadable("the old one ignored", next, 0))
}

// localWrite writes a frame as the fanout of this node does.
func (w *world) localWrite(f indexer.Frame) bool {
	if !w.owner.NoteLocal(f.Header()) {
		return false
	}
	if err := w.local.Write(f); err != nil {
		panic(err)
	}
	return true
}

func (w *world) localResync(s *stream, p indexer.PartitionID) bool {
	if !w.owner.BeginLocal(s.SlotIncarnation, s.epoch, p) {
		return false
	}
	for _, b := range s.resyncPayloads(p) {
		m, err := wire.Decode(b)
		if err == nil {
			err = w.local.Write(m.Frame)
		}
		if err != nil {
			panic(err)
		}
	}
	if err := w.local.Flush(context.Background()); err != nil {
		panic(err)
	}
	return w.owner.EndLocal(s.SlotIncarnation, s.epoch, p, s.seq)
}

func localReplicas(w *world) error {
	s := newStream(6, 10, 2)
	w.owner.OpenLocal(s.SlotIncarnation, 2, list(0, 1))
	ok := w.localWrite(s.frame(0, 2)) && w.localWrite(s.frame(1, 1)) && w.localWrite(s.drop(0, 1))
	w.owner.CursorLocal(wire.Cursor{SlotIncarnation: s.SlotIncarnation, AssignmentEpoch: 2, Sequence: 3, Digest: 8})
	if err := w.local.Flush(context.Background()); err != nil || !ok {
		return fmt.Errorf("written: %t, %v", ok, err)
	}
	l := w.owner.AppliedPositions(s.SlotIncarnation)
	if err := errors.Join(w.wantReadable("local", s, 0), w.wantReadable("local", s, 1)); err != nil || len(l.Replicas) != 2 || l.Replicas[0].Sequence != 3 || !l.Replicas[0].Current || l.Cursor.Digest != 8 {
		return fmt.Errorf("positions %+v, %v", l, err)
	}
	// A closed replica, another incarnation and an older epoch are refused.
	if w.localWrite(newStream(6, 10, 2).frame(2, 1)) || w.localWrite(newStream(6, 9, 2).frame(0, 1)) || w.localWrite(newStream(6, 10, 1).frame(0, 1)) {
		return errors.New("a frame was allowed")
	}
	// A fault closes the replica, and a resync reopens it unless the resync has a fault too.
	bad := *s
	w.localWrite(bad.bad(0))
	if err := errors.Join(w.local.Flush(context.Background()), w.wantUnreadable("fault", s, 0), w.wantReported("o", s, 0)); err != nil {
		return err
	}
	if w.localWrite(newStream(6, 10, 2).frame(0, 1)) {
		return errors.New("a frame was allowed on a closed replica")
	}
	mark := w.owner.Mark()
	if !w.localResync(s, 0) {
		return errors.New("resynced, but not open")
	}
	if err := w.wantReadable("resynced", s, 0); err != nil || w.readable(s, 0, mark) {
		return fmt.Errorf("resynced during a query: %v", err)
	}
	if !w.owner.BeginLocal(s.SlotIncarnation, 2, 1) {
		return errors.New("resync refused")
	}
	if err := w.local.Write(bad.bad(1)); err != nil {
		return err
	}
	if err := w.local.Flush(context.Background()); err != nil || w.owner.EndLocal(s.SlotIncarnation, 2, 1, 9) {
		return fmt.Errorf("faulty resync is open (%v)", err)
	}
	w.owner.OpenLocal(s.SlotIncarnation, 2, list(1)) // it has had content
	if err := w.wantUnreadable("opened as new", s, 1); err != nil {
		return err
	}
	w.owner.CloseLocal(s.SlotIncarnation, 1, list(0)) // an older epoch
	if err := w.wantReadable("not closed", s, 0); err != nil {
		return err
	}
	w.owner.CloseLocal(s.SlotIncarnation, 2, list(0))
	return w.wantUnreadable("closed", s, 0)
}

// failoverFromThisNode has another node take over a slot that this node ingested.
func failoverFromThisNode(w *world) error {
	s := newStream(6, 10, 2)
	w.owner.OpenLocal(s.SlotIncarnation, 2, list(0))
	c := w.start("c")
	w.index.shut()
	if !w.localWrite(s.frame(0, 2)) {
		return errors.New("not written")
	}
	next := newStream(6, 10, 3)
	next.seq = 50
	next.frame(0, 1)
	for _, p := range next.resyncPayloads(0) {
		c.send(p)
	}
	time.Sleep(100 * time.Millisecond)
	if w.localWrite(s.frame(0, 1)) || w.owner.BeginLocal(s.SlotIncarnation, 2, 0) {
		return errors.New("this node goes on")
	}
	w.index.open()
	return errors.Join(c.awaitAcks(), w.wantReadable("taken over", next, 0))
}

// fencedByTheLog has the log reassign a local slot to a node that then sends nothing.
func fencedByTheLog(w *world) error {
	s := newStream(6, 10, 2)
	w.owner.OpenLocal(s.SlotIncarnation, 2, list(0))
	if ok := w.localWrite(s.frame(0, 2)); !ok || w.local.Flush(context.Background()) != nil {
		return errors.New("not written")
	}
	for _, other := range []wire.SlotIncarnation{{Group: 99, Slot: 6, Incarnation: 10}, {Group: s.Group, Slot: s.Slot, Incarnation: s.Incarnation + 1}} {
		w.owner.SetFence(other, 9, 0)
	}
	w.owner.SetFence(s.SlotIncarnation, 2, 0)
	if err := w.wantReadable("not fenced", s, 0); err != nil {
		return err
	}
	w.owner.SetFence(s.SlotIncarnation, 3, 0)
	if w.readable(s, 0, w.owner.Mark()) || w.localWrite(s.frame(0, 1)) {
		return errors.New("this node goes on")
	}
	if l := w.owner.AppliedPositions(s.SlotIncarnation); len(l.Replicas) != 1 {
		return fmt.Errorf("the next ingest node finds %+v", l)
	}
	return nil
}

// failoverToThisNode has this node take over a slot that another node ingested.
func failoverToThisNode(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	w.index.shut()
	a.send(wire.AppendFrame(nil, s.frame(0, 1)))
	time.Sleep(50 * time.Millisecond)
	opening := time.AfterFunc(50*time.Millisecond, w.index.open)
	defer opening.Stop()
	l, err := w.owner.Adopt(context.Background(), s.SlotIncarnation, 9)
	if err != nil || len(l.Replicas) != 2 {
		return fmt.Errorf("positions %+v, %v", l, err)
	}
	old := *s
	s.epoch = 9
	if !w.localResync(s, 0) || !w.localWrite(s.frame(0, 1)) {
		return errors.New("this node may not write")
	}
	a.send(wire.AppendFrame(nil, old.drop(5, 1)))
	return errors.Join(a.awaitAcks(), w.local.Flush(context.Background()), w.wantReadable("taken over", s, 0))
}

// swapIngestNodes has two nodes take over each other's slots at the same time. Each session waits for the
// other's writes, which must not deadlock.
func swapIngestNodes(w *world) error {
	a, c := w.start("a"), w.start("c")
	x, y := newStream(1, 10, 4), newStream(2, 11, 4)
	a.send(wire.AppendOpen(nil, x.SlotIncarnation, 4, list(0)))
	c.send(wire.AppendOpen(nil, y.SlotIncarnation, 4, list(0)))
	if err := errors.Join(a.awaitAcks(), c.awaitAcks()); err != nil {
		return err
	}
	for round := range 5 {
		w.index.shut()
		for range 10 {
			a.send(wire.AppendFrame(nil, x.frame(0, 1)))
			c.send(wire.AppendFrame(nil, y.frame(0, 1)))
		}
		x.epoch, y.epoch = x.epoch+1, y.epoch+1
		for _, p := range y.resyncPayloads(0) {
			a.send(p)
		}
		for _, p := range x.resyncPayloads(0) {
			c.send(p)
		}
		time.Sleep(20 * time.Millisecond)
		w.index.open()
		if err := errors.Join(a.awaitAcks(), c.awaitAcks(), w.wantReadable("changed", x, 0), w.wantReadable("changed", y, 0)); err != nil {
			return fmt.Errorf("round %d: %w", round, err)
		}
		a, c = c, a
	}
	return nil
}

// carriedOn checks that a new ingest node continues the replicas that are at the positions it saw.
func carriedOn(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	c := w.start("c")
	a.stop()
	w.owner.Forget("a") // ends the session; its replicas are kept but unreadable
	if !w.await(func() bool { return w.owner.Stats().Replicas == 0 }) {
		return fmt.Errorf("stats %+v", w.owner.Stats())
	}
	l, err := w.owner.Adopt(context.Background(), s.SlotIncarnation, 6)
	if err != nil || len(l.Replicas) != 2 || l.Replicas[0].Current || l.Replicas[0].Sequence != 1 || l.Replicas[1].Sequence != 2 {
		return fmt.Errorf("positions %+v, %v", l, err)
	}
	c.send(wire.AppendFence(nil, 9, s.SlotIncarnation, list(0)))
	if d, err := fetch(c, 9); err != nil || !d[0].Open || d[0].AssignmentEpoch != 4 || d[0].Sequence != 1 || text(d[0].Extents) != s.want(0) {
		return fmt.Errorf("dump %+v, %v", d, err)
	}
	if err := errors.Join(w.wantUnreadable("nobody's", s, 0), w.wantUnreadable("nobody's", s, 5)); err != nil {
		return err
	}
	mark := w.owner.Mark()
	l.Replicas[1].Sequence++ // does not match the replica
	c.send(wire.AppendCarry(nil, s.SlotIncarnation, 6, l.Replicas))
	s.epoch = 6
	c.send(wire.AppendFrame(nil, s.frame(0, 1)))
	if err := errors.Join(c.awaitAcks(), w.wantReadable("carried on", s, 0), w.wantUnreadable("other position", s, 5), w.wantReported("c", s, 5)); err != nil {
		return err
	}
	if w.readable(s, 0, mark) {
		return errors.New("carried on during a query, and readable for it")
	}
	// Then this node takes the replicas over.
	if l, err = w.owner.Adopt(context.Background(), s.SlotIncarnation, 7); err != nil {
		return err
	}
	s.epoch = 7
	if got := w.owner.CarryLocal(s.SlotIncarnation, 7, l.Replicas); !slices.Equal(got, list(0)) && !slices.Equal(got, list(0, 5)) {
		return fmt.Errorf("carried %v of %+v", got, l.Replicas)
	}
	if !w.localWrite(s.frame(0, 1)) {
		return errors.New("this node may not write")
	}
	return errors.Join(w.local.Flush(context.Background()), w.wantReadable("carried on here", s, 0))
}

// cursorOfNewIngestNode has a new ingest node continue only one of two replicas, for example because this
// node no longer owns the other's partition. If that partition returns, the omitted replica must not count
// as complete up to the new ingest node's cursor.
func cursorOfNewIngestNode(w *world) error {
	_, s, err := opened(w)
	if err != nil {
		return err
	}
	c := w.start("c")
	l, err := w.owner.Adopt(context.Background(), s.SlotIncarnation, 6)
	if err != nil || len(l.Replicas) != 2 {
		return fmt.Errorf("positions %+v, %v", l, err)
	}
	c.send(wire.AppendCarry(nil, s.SlotIncarnation, 6, l.Replicas[:1]))
	s.epoch = 6
	c.send(wire.AppendFrame(nil, s.frame(0, 1)))
	c.send(wire.AppendCursor(nil, wire.Cursor{SlotIncarnation: s.SlotIncarnation, AssignmentEpoch: 6, Sequence: s.seq, Digest: 1 << 20}))
	if err := c.awaitAcks(); err != nil {
		return err
	}
	if l := w.owner.AppliedPositions(s.SlotIncarnation); len(l.Replicas) != 1 || l.Replicas[0].Partition != 0 || l.Cursor.Sequence != s.seq {
		return fmt.Errorf("one is carried on: positions %+v", l)
	}
	return w.wantReadable("carried on", s, 0)
}

// carryToRestartedOwner sends a Carry with positions from the owner's previous process. The restarted owner
// has no such replicas and requests their resync.
func carryToRestartedOwner(w *world) error {
	a, s := w.start("a"), newStream(3, 5, 6)
	a.send(wire.AppendCarry(nil, s.SlotIncarnation, 6, []wire.AppliedPosition{{Partition: 0, AssignmentEpoch: 4, Sequence: 1}, {Partition: 5, AssignmentEpoch: 4}}))
	return errors.Join(a.awaitAcks(), w.wantUnreadable("never there", s, 0), w.wantReported("a", s, 0, 5))
}

// cursorAfterLapse ends a session. The next session resyncs one replica and sends a cursor while frames for
// the other replica are still buffered. That replica must not be offered for adoption under this cursor.
func cursorAfterLapse(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	cursor := func() wire.Cursor {
		return wire.Cursor{SlotIncarnation: s.SlotIncarnation, AssignmentEpoch: s.epoch, Sequence: s.seq, Digest: 1 << 20}
	}
	a.send(wire.AppendCursor(nil, cursor()))
	if err := a.awaitAcks(); err != nil {
		return err
	}
	a = w.start("a")
	a.send(wire.AppendCursor(nil, cursor())) // unchanged, so it is valid for both replicas
	if err := a.awaitAcks(); err != nil {
		return err
	}
	if l := w.owner.AppliedPositions(s.SlotIncarnation); len(l.Replicas) != 2 || l.Cursor.Sequence != s.seq {
		return fmt.Errorf("after the session: positions %+v", l)
	}
	s.frame(5, 1) // buffered, not sent
	s.frame(0, 1)
	for _, p := range s.resyncPayloads(0) {
		a.send(p)
	}
	a.send(wire.AppendCursor(nil, cursor()))
	if err := a.awaitAcks(); err != nil {
		return err
	}
	if l := w.owner.AppliedPositions(s.SlotIncarnation); len(l.Replicas) != 1 || l.Replicas[0].Partition != 0 || l.Cursor.Sequence != s.seq {
		return fmt.Errorf("one is resynced: positions %+v", l)
	}
	for _, p := range s.resyncPayloads(5) {
		a.send(p)
	}
	err = errors.Join(a.awaitAcks(), w.wantReadable("resynced", s, 0), w.wantReadable("resynced", s, 5))
	if l := w.owner.AppliedPositions(s.SlotIncarnation); err != nil || len(l.Replicas) != 2 {
		return fmt.Errorf("both are resynced: positions %+v, %v", l, err)
	}
	return nil
}

// cursorDuringResync has a later ingest node resync one of two replicas. The old cursor stays valid for the other
// replica until the resync completes.
func cursorDuringResync(w *world) error {
	a := w.start("a")
	return wantCursorUntilResynced(w, func(s *stream, last bool) error {
		var b indexer.FrameBuilder
		b.Reset(s.header(6))
		b.Clear(indexer.AllTiers)
		a.send(wire.AppendResync(nil, !last, last, b.Frame()))
		return a.awaitAcks()
	})
}

func cursorDuringLocalResync(w *world) error {
	return wantCursorUntilResynced(w, func(s *stream, last bool) error {
		if !last && w.owner.BeginLocal(s.SlotIncarnation, s.epoch, 6) || last && w.owner.EndLocal(s.SlotIncarnation, s.epoch, 6, s.seq) {
			return nil
		}
		return errors.New("the local resync was refused")
	})
}

func wantCursorUntilResynced(w *world, resyncPart func(s *stream, last bool) error) error {
	s, err := keepTwo(w)
	if err != nil {
		return err
	}
	s.epoch = 6
	err = resyncPart(s, false)
	if l := w.owner.AppliedPositions(s.SlotIncarnation); err != nil || len(l.Replicas) != 1 || l.Cursor.Sequence != 9 {
		return fmt.Errorf("during the resync: positions %+v, %v", l, err)
	}
	err = resyncPart(s, true)
	if l := w.owner.AppliedPositions(s.SlotIncarnation); err != nil || l.Cursor.Incarnation != 0 {
		return fmt.Errorf("after the resync: positions %+v, %v", l, err)
	}
	return nil
}
