package receive

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/buffers"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
)

func fetch(s *sender, token uint64) ([]wire.Replica, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	return wire.Fetch(ctx, s.call, token, 1<<30)
}

func dumpAtFence(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	w.index.shut()
	a.send(wire.AppendFrame(nil, s.frame(0, 2)))
	a.send(wire.AppendFrame(nil, s.drop(5, 1)))
	want := []string{s.want(0), s.want(5), ""}
	seq := []uint64{3, 4, 0}
	a.send(wire.AppendFence(nil, 77, s.SlotIncarnation, list(0, 5, 6)))
	a.send(wire.AppendFrame(nil, s.frame(0, 1)))
	a.send(wire.AppendFrame(nil, s.drop(5, 1)))
	time.Sleep(100 * time.Millisecond)
	w.index.open()
	d, err := fetch(a, 77)
	if err != nil {
		return err
	}
	for i, c := range d {
		if text(c.Extents) != want[i] || c.Open != (i < 2) || c.Sequence != seq[i] || i < 2 && c.AssignmentEpoch != 4 {
			return fmt.Errorf("dump of partition %d: %+v, want %s at %d", c.Partition, c, want[i], seq[i])
		}
	}
	if len(d) != 3 || w.owner.Stats().DumpsKept != 0 {
		return fmt.Errorf("%d replicas, %d dumps kept", len(d), w.owner.Stats().DumpsKept)
	}
	return errors.Join(a.awaitAcks(), w.wantReadable("behind the fence", s, 0), w.wantReadable("behind the fence", s, 5))
}

func dumpNotOpen(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	s.frame(0, 1)
	a.send(s.resyncPayloads(0)[0][:])
	a.send(wire.AppendResync(nil, true, false, clearFrame(s.header(5))))
	a.send(wire.AppendFence(nil, 1, s.SlotIncarnation, list(0, 5, 9)))
	a.send(wire.AppendFence(nil, 2, newStream(3, 11, 4).SlotIncarnation, list(0)))
	d, err := fetch(a, 1)
	if err != nil || len(d) != 3 || !d[0].Open || d[1].Open || d[2].Open || len(d[1].Extents) != 0 {
		return fmt.Errorf("dump %+v, %v", d, err)
	}
	if d, err = fetch(a, 2); err != nil || len(d) != 1 || d[0].Open {
		return fmt.Errorf("dump of another incarnation %+v, %v", d, err)
	}
	d, err = wire.Peek(context.Background(), a.call, wire.PeekRequest{SlotIncarnation: s.SlotIncarnation}, 1<<20)
	if err != nil || len(d) != 1 || d[0].Partition != 0 || text(d[0].Extents) != s.want(0) {
		return fmt.Errorf("peek %+v, %v", d, err)
	}
	d, err = wire.Peek(context.Background(), a.call, wire.PeekRequest{SlotIncarnation: newStream(77, 1, 1).SlotIncarnation}, 1<<20)
	if err != nil || len(d) != 0 {
		return fmt.Errorf("peek of nothing %+v, %v", d, err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if _, err := wire.Fetch(ctx, a.call, 1, 1<<20); !errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("fetched twice: %v", err)
	}
	if !w.await(func() bool { return w.owner.Stats().DumpsKept == 0 }) {
		return fmt.Errorf("%d dumps kept", w.owner.Stats().DumpsKept)
	}
	return nil
}

// fenceComesLater sends the dump RPC before the fence.
func fenceComesLater(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	got := make(chan error, 1)
	go func() {
		d, err := fetch(a, 5)
		if err == nil && text(d[0].Extents) != s.want(0) {
			err = fmt.Errorf("dump %+v", d)
		}
		got <- err
	}()
	time.Sleep(200 * time.Millisecond)
	a.send(wire.AppendFence(nil, 5, s.SlotIncarnation, list(0)))
	return <-got
}

func dumpInChunks(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	for range 3 {
		a.send(wire.AppendFrame(nil, s.frame(0, 20_000)))
	}
	a.send(wire.AppendFence(nil, 1, s.SlotIncarnation, list(0, 5)))
	a.send(wire.AppendFence(nil, 2, s.SlotIncarnation, list(0)))
	d, err := fetch(a, 1)
	if err != nil || len(d) != 2 || text(d[0].Extents) != s.want(0) || text(d[1].Extents) != s.want(5) {
		return fmt.Errorf("%d replicas, %v", len(d), err)
	}
	if _, err := wire.Fetch(context.Background(), a.call, 2, 1<<20); !errors.Is(err, wire.ErrTooLarge) {
		return fmt.Errorf("fetched more than the limit: %v", err)
	}
	d, err = wire.Peek(context.Background(), a.call, wire.PeekRequest{SlotIncarnation: s.SlotIncarnation, Partitions: list(0)}, 1<<30)
	if err != nil || len(d) != 1 || text(d[0].Extents) != s.want(0) {
		return fmt.Errorf("peek: %d replicas, %v", len(d), err)
	}
	// A dump that is not fetched to its end expires.
	if !w.owner.dumpsForgotten() {
		time.Sleep(time.Minute)
	}
	if n := w.owner.Stats().DumpsKept; n != 0 {
		return fmt.Errorf("%d dumps kept", n)
	}
	return nil
}

func (o *Owner) dumpsForgotten() bool { return o.dumps.len() == 0 }

func dumpLimitReached(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	for token := range uint64(70) {
		a.send(wire.AppendFence(nil, token, s.SlotIncarnation, list(0)))
	}
	if err := a.awaitAcks(); err != nil {
		return err
	}
	if d, err := fetch(a, 63); err != nil || len(d) != 1 {
		return fmt.Errorf("the last within the limit: %v", err)
	}
	if _, err := fetch(a, 64); !errors.Is(err, ErrBusy) {
		return fmt.Errorf("one too many: %v", err)
	}
	// A new session of the peer drops the dumps of the old one.
	w.start("a")
	if !w.await(w.owner.dumpsForgotten) {
		return fmt.Errorf("%d dumps kept", w.owner.Stats().DumpsKept)
	}
	return nil
}

// largeDumpsOnAFullNode: a dump that waits for memory delays no frame and contains no later one, and only one is retained.
func largeDumpsOnAFullNode(w *world) error {
	w.owner.cfg.Buffers.Free = func() int64 { return 0 }
	older := w.owner.cfg.Buffers.Open(buffers.Dump)
	a, s, err := opened(w)
	if err := errors.Join(err, older.Grow(context.Background(), 2*buffers.Piece)); err != nil {
		return err
	}
	for range 2 {
		a.send(wire.AppendFrame(nil, s.frame(0, 17_000)))
	}
	want := s.want(0)
	a.send(wire.AppendFence(nil, 1, s.SlotIncarnation, list(0)))
	a.send(wire.AppendFrame(nil, s.frame(0, 1)))
	if err := a.awaitAcks(); err != nil || !w.owner.dumpsForgotten() {
		return fmt.Errorf("without memory: %d dumps, %v", w.owner.dumps.len(), err)
	}
	older.Release()
	time.Sleep(time.Second)
	a.send(wire.AppendFence(nil, 2, s.SlotIncarnation, list(0)))
	if _, err := fetch(a, 2); !errors.Is(err, ErrBusy) {
		return fmt.Errorf("a second dump: %v", err)
	}
	if d, err := fetch(a, 1); err != nil || text(d[0].Extents) != want {
		return fmt.Errorf("the dump differs from the replica at its fence: %v", err)
	}
	return nil
}

// refusedAtARepeatedPosition: the replica is no source for a resync, and only a node that has fenced this process adopts it.
func refusedAtARepeatedPosition(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	for range 2 { // the second frame is refused
		s.seq = indexer.MaxSince - 1
		a.send(wire.AppendFrame(nil, s.drop(0, 1)))
		if err := a.awaitAcks(); err != nil {
			return err
		}
		w.owner.SetFence(s.SlotIncarnation, 9, 0)
	}
	b := w.start("b")
	for token, adopted := range []bool{false, true} {
		a.send(wire.AppendFence(nil, uint64(token), s.SlotIncarnation, list(0)))
		if d, err := fetch(a, uint64(token)); err != nil || d[0].Open {
			return fmt.Errorf("dump for a resync: %+v, %v", d, err)
		}
		d, err := wire.Peek(context.Background(), b.call, wire.PeekRequest{SlotIncarnation: s.SlotIncarnation, Partitions: list(0)}, 1<<20)
		if err != nil || d[0].Open != adopted {
			return fmt.Errorf("adopted %t: %+v, %v", adopted, d, err)
		}
		b.send(wire.AppendCarry(nil, s.SlotIncarnation, 9, []wire.AppliedPosition{{AssignmentEpoch: s.epoch, Sequence: indexer.MaxSince}}))
		if err := b.awaitAcks(); err != nil {
			return err
		}
		if l, err := w.owner.Adopt(context.Background(), s.SlotIncarnation, 9); err != nil || l.Replicas[0].Current != adopted {
			return fmt.Errorf("adopted %t, and carried: %+v, %v", adopted, l, err)
		}
	}
	return nil
}
