package receive

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

func TestKeep(t *testing.T) {
	for name, run := range map[string]func(w *world) error{
		"carried on by a failover": keptCarried, "replaced by a resync": keptResynced, "purged": keptPurged,
		"of an older incarnation": keptOld, "saved": saveOpened, "saved while written": saveBusy, "saved when applied": saveWaits,
	} {
		t.Run(name, func(t *testing.T) {
			if err := inWorld(t, run); err != nil {
				t.Error(err)
			}
		})
	}
}

// A starting owner refuses incarnations that ended before the log listed its process. An ingest node may not
// have seen the end yet, and the slot ID may be reused at any time.
func TestEnter(t *testing.T) {
	err := inWorld(t, func(w *world) error {
		there, older, unknown, later := newStream(3, 20, 20), newStream(3, 10, 10), newStream(4, 10, 10), newStream(5, 60, 60)
		w.owner.Enter(50, slices.Values([]wire.SlotIncarnation{there.SlotIncarnation}))
		a := w.start("a")
		for _, s := range []*stream{older, unknown, there, later} {
			a.send(wire.AppendOpen(nil, s.SlotIncarnation, s.epoch, list(0)))
			a.send(wire.AppendFrame(nil, s.frame(0, 1)))
			s.frame(6, 1)
			for _, part := range s.resyncPayloads(6) {
				a.send(part)
			}
		}
		err := a.awaitAcks()
		for _, s := range []*stream{there, later} {
			err = errors.Join(err, w.wantReadable("open", s, 0), w.wantReadable("resynced", s, 6))
		}
		for _, s := range []*stream{older, unknown} {
			err = errors.Join(err, w.wantUnreadable("open", s, 0), w.wantUnreadable("resynced", s, 6))
		}
		if got := w.have(unknown, 0); got != "" {
			err = errors.Join(err, fmt.Errorf("the index has %s of an incarnation that is over", got))
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}

// keepTwo restores two replicas as loading a snapshot does, and calls Keep. Partition 0 has content, and
// partition 6 is empty.
func keepTwo(w *world) (*stream, error) {
	s := newStream(3, 10, 4)
	f := s.frame(0, 3)
	if err := w.local.Write(f); err != nil {
		return nil, err
	}
	if err := w.local.Flush(context.Background()); err != nil {
		return nil, err
	}
	positions := []wire.AppliedPosition{{Partition: 0, AssignmentEpoch: 4, Sequence: s.seq}, {Partition: 6, AssignmentEpoch: 4}}
	if !w.owner.Keep(s.SlotIncarnation, positions, map[indexer.PartitionID]bool{0: true}, wire.Cursor{SlotIncarnation: s.SlotIncarnation, AssignmentEpoch: 4, Sequence: 9, Digest: 7}) {
		return nil, errors.New("not kept")
	}
	if have, want := w.have(s, 0), s.want(0); have != want {
		return nil, fmt.Errorf("the index has %s, want %s", have, want)
	}
	return s, errors.Join(w.wantUnreadable("kept", s, 0), w.wantUnreadable("kept", s, 6))
}

func keptCarried(w *world) error {
	s, err := keepTwo(w)
	if err != nil {
		return err
	}
	a := w.start("a")
	// No message of the old epoch opens the replica with content.
	a.send(wire.AppendFrame(nil, s.frame(0, 1)))
	a.send(wire.AppendOpen(nil, s.SlotIncarnation, 4, list(0)))
	if err := errors.Join(a.awaitAcks(), w.wantUnreadable("opened as new", s, 0)); err != nil {
		return err
	}
	// An Open for a replica with content makes it no longer intact, so continue with another slot.
	s, err = keptAgain(w, s)
	if err != nil {
		return err
	}
	l, err := w.owner.Adopt(context.Background(), s.SlotIncarnation, 20)
	if err != nil {
		return err
	}
	if len(l.Replicas) != 2 || l.Replicas[0] != (wire.AppliedPosition{Partition: 0, AssignmentEpoch: 4, Sequence: 1}) || l.Cursor.Sequence != 9 || l.Cursor.Digest != 7 {
		return fmt.Errorf("positions %+v", l)
	}
	a.send(wire.AppendCarry(nil, s.SlotIncarnation, 20, l.Replicas))
	if err := a.awaitAcks(); err != nil {
		return err
	}
	s.epoch, s.seq = 20, 30
	if err := errors.Join(w.wantReadable("carried", s, 0), w.wantReadable("carried", s, 6)); err != nil {
		return err
	}
	a.send(wire.AppendFrame(nil, s.frame(0, 2)))
	a.send(wire.AppendFrame(nil, s.frame(6, 2)))
	return errors.Join(a.awaitAcks(), w.wantReadable("goes on", s, 0), w.wantReadable("goes on", s, 6))
}

// keptAgain restores the same two replicas as keepTwo in the next slot.
func keptAgain(w *world, old *stream) (*stream, error) {
	s := newStream(old.Slot+1, 10, 4)
	if err := w.local.Write(s.frame(0, 3)); err != nil {
		return nil, err
	}
	if err := w.local.Flush(context.Background()); err != nil {
		return nil, err
	}
	positions := []wire.AppliedPosition{{Partition: 0, AssignmentEpoch: 4, Sequence: s.seq}, {Partition: 6, AssignmentEpoch: 4}}
	if !w.owner.Keep(s.SlotIncarnation, positions, map[indexer.PartitionID]bool{0: true}, wire.Cursor{SlotIncarnation: s.SlotIncarnation, AssignmentEpoch: 4, Sequence: 9, Digest: 7}) {
		return nil, errors.New("not kept")
	}
	return s, nil
}

func keptResynced(w *world) error {
	s, err := keepTwo(w)
	if err != nil {
		return err
	}
	a := w.start("a")
	next := newStream(3, 10, 6)
	next.seq = 100
	next.replicas[0] = &expectedReplica{live: map[indexer.Run]uint64{}, next: 900, free: 2}
	next.frame(0, 2)
	for _, p := range next.resyncPayloads(0) {
		a.send(p)
	}
	// The empty replica can still be opened as new.
	a.send(wire.AppendOpen(nil, s.SlotIncarnation, 6, list(6)))
	if err := errors.Join(a.awaitAcks(), w.wantReadable("resynced", next, 0), w.wantReadable("opened", next, 6)); err != nil {
		return err
	}
	if l := w.owner.AppliedPositions(s.SlotIncarnation); l.Cursor.Incarnation != 0 {
		return fmt.Errorf("the cursor of another epoch is left: %+v", l.Cursor)
	}
	return nil
}

func keptPurged(w *world) error {
	s, err := keepTwo(w)
	if err != nil {
		return err
	}
	done := make(chan error, 1)
	w.owner.Retire(catalog.Retired{Group: uint32(s.Group), Slot: uint32(s.Slot), Incarnation: s.Incarnation}, func(err error) { done <- err })
	if err := <-done; err != nil {
		return err
	}
	if have := w.have(s, 0); have != "" {
		return fmt.Errorf("the index still has %s", have)
	}
	if l := w.owner.AppliedPositions(s.SlotIncarnation); len(l.Replicas) != 0 {
		return fmt.Errorf("positions %+v", l)
	}
	// The slot ID is reused and begins empty.
	a, next := w.start("a"), newStream(3, 30, 30)
	a.send(wire.AppendOpen(nil, next.SlotIncarnation, 30, list(0)))
	a.send(wire.AppendFrame(nil, next.frame(0, 1)))
	return errors.Join(a.awaitAcks(), w.wantReadable("the next incarnation", next, 0))
}

func keptOld(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	old := newStream(s.Slot, s.Incarnation-1, 1)
	if w.owner.Keep(old.SlotIncarnation, []wire.AppliedPosition{{Partition: 0, AssignmentEpoch: 1, Sequence: 1}}, nil, wire.Cursor{}) {
		return errors.New("an older incarnation was kept")
	}
	return errors.Join(a.awaitAcks(), w.wantReadable("untouched", s, 0))
}

func allPartitions(indexer.PartitionID) bool { return true }

// checkSaved compares each saved replica with its expected content at its applied position. The keys of at
// are partition<<32 | sequence.
func checkSaved(sv Saved, at map[uint64]string) error {
	replicas, err := wire.DecodeReplicas(sv.Dump)
	if err != nil {
		return err
	}
	if len(replicas) != sv.Replicas {
		return fmt.Errorf("%d replicas, said to be %d", len(replicas), sv.Replicas)
	}
	for _, c := range replicas {
		if want, ok := at[uint64(c.Partition)<<32|c.Sequence]; !ok || text(c.Extents) != want {
			return fmt.Errorf("partition %d at %d has %s, want %s", c.Partition, c.Sequence, text(c.Extents), want)
		}
	}
	return nil
}

func saveOpened(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	a.send(wire.AppendCursor(nil, wire.Cursor{SlotIncarnation: s.SlotIncarnation, AssignmentEpoch: 4, Sequence: 2, Digest: 7 << 16}))
	if err := a.awaitAcks(); err != nil {
		return err
	}
	sv, err := w.owner.Save(context.Background(), nil, s.SlotIncarnation, 1<<20, allPartitions)
	if err != nil {
		return err
	}
	if sv.Replicas != 2 || sv.Blocks != 10 || sv.Cursor.Sequence != 2 {
		return fmt.Errorf("saved %d replicas, %d blocks, cursor %+v", sv.Replicas, sv.Blocks, sv.Cursor)
	}
	if err := checkSaved(sv, map[uint64]string{1: s.want(0), 5<<32 | 2: s.want(5)}); err != nil {
		return err
	}
	sv, err = w.owner.Save(context.Background(), nil, s.SlotIncarnation, 1<<20, func(p indexer.PartitionID) bool { return p == 5 })
	if err != nil || sv.Replicas != 1 || sv.Blocks != 4 {
		return fmt.Errorf("of partition 5 alone: %+v, %w", sv, err)
	}
	if err := checkSaved(sv, map[uint64]string{5<<32 | 2: s.want(5)}); err != nil {
		return err
	}
	if _, err := w.owner.Save(context.Background(), nil, s.SlotIncarnation, 100, allPartitions); !errors.Is(err, ErrLarge) {
		return fmt.Errorf("with a bound of 100 bytes: %v", err)
	}
	if _, err := w.owner.Save(context.Background(), nil, newStream(3, 11, 4).SlotIncarnation, 1<<20, allPartitions); !errors.Is(err, ErrIncarnation) {
		return fmt.Errorf("of another incarnation: %v", err)
	}
	n := 0
	for l := range w.owner.Incarnations {
		if n++; l != s.SlotIncarnation {
			return fmt.Errorf("incarnation of %v", l)
		}
	}
	if n != 1 {
		return fmt.Errorf("%d incarnations", n)
	}
	return nil
}

// saveWaits saves a replica whose last frame is in flight to the index.
func saveWaits(w *world) error {
	a, s, err := opened(w)
	if err != nil {
		return err
	}
	w.index.shut()
	a.send(wire.AppendFrame(nil, s.frame(0, 1)))
	time.Sleep(50 * time.Millisecond)
	opening := time.AfterFunc(100*time.Millisecond, w.index.open)
	defer opening.Stop()
	sv, err := w.owner.Save(context.Background(), nil, s.SlotIncarnation, 1<<20, allPartitions)
	if err != nil {
		return err
	}
	if sv.Replicas != 2 {
		return fmt.Errorf("%d replicas", sv.Replicas)
	}
	return checkSaved(sv, map[uint64]string{3: s.want(0), 5<<32 | 2: s.want(5)})
}

// saveBusy saves a slot while frames arrive. Each saved replica must match its applied position.
func saveBusy(w *world) error {
	a := w.start("a")
	s := newStream(3, 10, 4)
	a.send(wire.AppendOpen(nil, s.SlotIncarnation, 4, list(0, 5)))
	at := map[uint64]string{0: "", 5 << 32: ""}
	rng := rand.New(rand.NewPCG(1, 2))
	found := 0
	for range 60 {
		ended := make(chan struct{})
		var sv Saved
		var err error
		go func() {
			defer close(ended)
			sv, err = w.owner.Save(context.Background(), nil, s.SlotIncarnation, 1<<20, allPartitions)
		}()
		for range rng.IntN(6) {
			p := list(0, 5)[rng.IntN(2)]
			var f indexer.Frame
			if rng.IntN(3) == 0 && len(s.replica(p).live) > 0 {
				f = s.drop(p, 1)
			} else {
				f = s.frame(p, 1+rng.IntN(3))
			}
			at[uint64(p)<<32|s.seq] = s.want(p)
			a.send(wire.AppendFrame(nil, f))
			if rng.IntN(2) == 0 {
				time.Sleep(time.Duration(rng.IntN(3)) * time.Millisecond)
			}
		}
		<-ended
		if err != nil && !errors.Is(err, ErrIncarnation) {
			return err
		}
		if err := checkSaved(sv, at); err != nil {
			return err
		}
		found += sv.Replicas
	}
	if found < 60 {
		return fmt.Errorf("only %d replicas were saved in 60 rounds", found)
	}
	return a.awaitAcks()
}
