package send

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
)

// An owner restarts with content from its disk. It is replaced before its replicas are resynced, or before the
// ingest node can reach it. In both cases it must free all of that content.
func TestReplacedOwnerHadContentOnDisk(t *testing.T) {
	t.Parallel()
	t.Run("before it is resynced", func(t *testing.T) { replacedOwner(t, false) })
	t.Run("before it is reached", func(t *testing.T) { replacedOwner(t, true) })
}

func replacedOwner(t *testing.T, unreached bool) {
	synctest.Test(t, func(t *testing.T) {
		w := threeNodes(t, func(c *Config) { c.Workers, c.Throttle = 1, 1000 })
		time.Sleep(time.Second)
		w.node("a").feed().setQuiet(true)
		time.Sleep(time.Second)
		disk := w.contentOf(w.node("b"))
		w.node("b").stop()
		time.Sleep(2 * time.Second)
		w.open = func(h indexer.FaultHandler) indexer.Index {
			x := reference.New(reference.Config{OnFault: h})
			disk(x)
			if x.Stats().Held[indexer.Device] == 0 { // checked before the links open, which frees it
				t.Error("b begins without content")
			}
			return x
		}
		var moves []state.Move
		for p := range w.partitions {
			moves = append(moves, state.Move{Partition: p, Drop: "b"})
		}
		if unreached {
			w.begin(moves...)
			time.Sleep(10 * time.Second)
		}
		b := w.start("b")
		if !unreached {
			time.Sleep(100 * time.Millisecond)
			w.begin(moves...)
		}
		time.Sleep(time.Minute)
		if held := b.index.Stats().Held; held != ([indexer.NumTiers]uint64{}) {
			t.Errorf("b is no owner and holds %v", held)
		}
		w.end(10 * time.Second)
	})
}

// The instruction to free a former owner's replicas is repeated in each new session until it is acknowledged.
func TestFreeingOutlivesSessions(t *testing.T) {
	p := newFixture(t, nil)
	l, epoch := p.failOver()
	p.do(state.Command{Introduce: &state.Member{Name: "d", ServerID: "d", Boot: 4}})
	d := sessionTo("d", 4)
	p.fan.OnPeer(d, true)
	p.fan.OnPeer(sessionTo("c", 2), true)
	all := []wire.AppliedPosition{{Partition: 0, AssignmentEpoch: l.Incarnation, Sequence: 7}, {Partition: 1, AssignmentEpoch: l.Incarnation, Sequence: 9}}
	must(t, p.fan.Adopt(l, epoch, map[string][]wire.AppliedPosition{"c": all, "d": all}, []uint64{7, 9}))
	const acknowledges = 2
	for i := range acknowledges + 2 {
		p.fan.scan(p.fan.table.Load(), time.Now(), nil)
		got := p.kinds(d)
		if slices.Contains(got, "close") != (i <= acknowledges) {
			t.Errorf("session %d of a node that owns nothing got %v", i, got)
		}
		if i == acknowledges {
			p.fan.OnAck(d, uint64(len(got)))
		}
		p.fan.OnPeer(d, false)
		d.Number++
		p.fan.OnPeer(d, true)
	}
}

// contentOf dumps n's replicas and returns a function that writes them into an empty index.
func (w *world) contentOf(n *node) func(indexer.Index) {
	var frames []indexer.Frame
	var b indexer.FrameBuilder
	for _, wk := range w.view().Catalog.Workers() {
		for _, r := range wk.Ranks {
			for p := range w.partitions {
				h := indexer.Header{Group: indexer.GroupID(wk.Group.ID), Partition: indexer.PartitionID(p), Slot: indexer.Slot(r.Slot), Incarnation: r.Incarnation, AssignmentEpoch: 1}
				e := wire.NewEncoder(nil, h.Partition)
				if err := n.index.Dump(context.Background(), h.Group, h.Partition, h.Slot, func(s indexer.Extent) error { e.Add(&s); return nil }); err != nil {
					w.t.Fatal(err)
				}
				replicas, err := wire.DecodeReplicas(e.Open(1, 0))
				if err != nil {
					w.t.Fatal(err)
				}
				if err := wire.Rebuild(&b, h, replicas[0].Extents, 1<<12, func(_, _ bool, f indexer.Frame) error {
					frames = append(frames, append(indexer.Frame{}, f...))
					return nil
				}); err != nil {
					w.t.Fatal(err)
				}
			}
		}
	}
	return func(x indexer.Index) {
		wr := x.NewWriter()
		defer wr.Close()
		for _, f := range frames {
			if err := wr.Write(f); err != nil {
				w.t.Fatal(err)
			}
		}
	}
}
