package member

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/buffers"
	"github.com/kvcluster/kvcluster/cluster/internal/recency"
	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/replication/receive"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/snapshot"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/indexer/tree"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/transport/link"
)

// hangingDir is a directory whose files do not sync until resumed is closed.
type hangingDir struct {
	snapshot.Dir
	resumed chan struct{}
}

func (d hangingDir) Create(name string) (snapshot.File, error) {
	file, err := d.Dir.Create(name)
	return hangingFile{file, d.resumed}, err
}

type hangingFile struct {
	snapshot.File
	resumed chan struct{}
}

func (f hangingFile) Sync() error {
	<-f.resumed
	return f.File.Sync()
}

func newOwner(t *testing.T, index indexer.Index) *receive.Owner {
	owner, err := receive.New(receive.Config{
		Name:       "a",
		Index:      index,
		Links:      new(link.Hub),
		Broken:     func(context.Context, string, indexer.Header) error { return nil },
		FlushLocal: func(context.Context, indexer.GroupID, indexer.Slot) error { return nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	return owner
}

func TestShutdownDoesNotWaitForAHangingDisk(t *testing.T) {
	const every = time.Minute
	for name, uptime := range map[string]time.Duration{"final snapshot": every / 2, "periodic snapshot": 2 * every} {
		synctest.Test(t, func(t *testing.T) {
			dir := hangingDir{snapshot.OSDir(t.TempDir()), make(chan struct{})}
			s := newSnapshotStore(snapshotStoreDeps{
				Dir:      dir,
				Every:    every,
				Peers:    peers.New(peers.Deps{View: state.New().View}),
				Owner:    newOwner(t, new(reference.Index)),
				Orders:   new(recency.Orders),
				DiskFull: func() bool { return false },
				Log:      slog.New(slog.DiscardHandler),
			})
			stop := time.Now().Add(uptime)
			ctx, cancel := context.WithDeadline(t.Context(), stop)
			defer cancel()
			_ = s.Run(ctx)
			s.SaveFinal()
			if took := time.Since(stop); took < finalSnapshotTimeout || took > finalSnapshotTimeout+time.Second {
				t.Errorf("%s: the shutdown took %v", name, took)
			}
			if _, err := s.Save(t.Context()); !errors.Is(err, ErrSaving) {
				t.Errorf("%s: a snapshot beside the abandoned one: %v", name, err)
			}
			close(dir.resumed)
			synctest.Wait()
			if _, err := s.Save(t.Context()); err != nil {
				t.Errorf("%s: after the disk has resumed: %v", name, err)
			}
		})
	}
}

// fixedMemory is an empty process that counts its measurements.
type fixedMemory struct{ budget, measurements uint64 }

func (m *fixedMemory) Reclaim() {}

func (m *fixedMemory) Memory() (budget, needed uint64) {
	m.measurements++
	return m.budget, 0
}

// ownerOfBlocks returns an owner that has one replica of a slot, with runs of 1,000 blocks.
func ownerOfBlocks(t *testing.T, slot wire.SlotIncarnation, runs int) *receive.Owner {
	index, err := tree.Open(tree.Config{Lanes: 1, Reserve: 256 << 20})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = index.Close() })
	var b indexer.FrameBuilder
	b.Reset(indexer.Header{Group: slot.Group, Slot: slot.Slot, Incarnation: slot.Incarnation, AssignmentEpoch: 1, Sequence: 1})
	for run := range runs {
		locals, engines := b.Store(indexer.Device, indexer.Run(run), 0, indexer.Parent{}, 1000)
		for i := range 1000 {
			locals[i] = uint64(1 + run*1000 + i)
		}
		copy(engines, locals)
	}
	w := index.NewWriter()
	defer w.Close()
	if err := errors.Join(w.Write(b.Frame()), w.Flush(t.Context())); err != nil {
		t.Fatal(err)
	}
	owner := newOwner(t, index)
	owner.Keep(slot, []wire.AppliedPosition{{AssignmentEpoch: 1, Sequence: 1}}, map[indexer.PartitionID]bool{0: true}, wire.Cursor{})
	return owner
}

func TestOnlyLargeSlotsNeedMemoryForASnapshot(t *testing.T) {
	slot := wire.SlotIncarnation{Group: 1, Incarnation: 1}
	view := &state.View{Owners: [][]state.Owner{{{Name: "a"}}}}
	for _, c := range []struct {
		runs                 int
		budget, measurements uint64
		err                  error
	}{
		{runs: 60, budget: 1},
		{runs: 70, budget: 1, measurements: 1, err: receive.ErrLarge},
		{runs: 70, budget: 2 << 20, measurements: 1, err: receive.ErrLarge}, // enough for the dump, but not for encoding it
		{runs: 70, budget: 1 << 30, measurements: 1},
		{runs: 70, measurements: 1}, // no budget
	} {
		memory := &fixedMemory{budget: c.budget}
		s := newSnapshotStore(snapshotStoreDeps{
			Peers:  peers.New(peers.Deps{Self: "a", View: func() *state.View { return view }}),
			Owner:  ownerOfBlocks(t, slot, c.runs),
			Memory: newMemoryGauge(memory),
		})
		saved, err := s.dump(t.Context(), nil, slot, shard.AllStripes)
		if !errors.Is(err, c.err) || err == nil && saved.Blocks != uint64(c.runs*1000) || memory.measurements != c.measurements {
			t.Errorf("%+v: %d blocks after %d measurements: %v", c, saved.Blocks, memory.measurements, err)
		}
	}
}

func TestLoadedSlotsLeaveMemoryForTranslators(t *testing.T) {
	slots := []snapshot.Kept{{Blocks: 100}, {Blocks: 100}, {Blocks: 100}, {Blocks: 100}, {}}
	const all = 400 * buffers.Translated // the index takes as much
	for _, c := range []struct{ owners, free, omitted int }{{1, all, 0}, {1, all - 1, 1}, {1, 0, 2}, {2, all / 2, 0}, {1, -all, 4}} {
		if got := withoutTranslators(slots, c.owners, all, int64(c.free)); len(got) != c.omitted {
			t.Errorf("%+v: %d slots are omitted", c, len(got))
		}
	}
}
