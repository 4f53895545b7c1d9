package search

import (
	"context"
	"fmt"
	"iter"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/receive"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/tree"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/link"
)

// allReadable is an Owner whose replicas are all readable.
type allReadable struct{}

var _ Owner = allReadable{}

func (allReadable) Mark() uint64 { return 0 }
func (allReadable) Unreadable(dst []indexer.Slot, _, _ uint64, _ indexer.GroupID, _ indexer.PartitionID, _ iter.Seq2[indexer.Slot, uint64]) []indexer.Slot {
	return dst
}

func (allReadable) UnreadableOf(*indexer.SlotSet, uint64, uint64, indexer.GroupID, indexer.PartitionID, indexer.SlotSet, []*receive.Incarnations) {
}

// pair returns searchers on a node that owns everything and on one that owns nothing. RPCs between them
// are direct function calls, so measurements include only the two ends.
func pair(t testing.TB, workers, blocks int, faults ...func(*state.View) []state.Command) (owner, other *Searcher, q indexer.Query) {
	st := state.New()
	index := uint64(0)
	apply := func(c state.Command) {
		index++
		r := st.Apply(index, c)
		if err := r.Err(); err != nil {
			t.Fatal(err)
		}
	}
	apply(state.Command{Bootstrap: &state.BootstrapConfig{ClusterID: "test", Partitions: testParts, Replicas: 1}})
	apply(state.Command{Introduce: &state.Member{Name: "a", ServerID: "a", Boot: 1}})
	apply(state.Command{Introduce: &state.Member{Name: "b", ServerID: "b", Boot: 2}})
	for p := range uint32(testParts) {
		apply(state.Command{Begin: &state.Begin{Moves: []state.Move{{Partition: p, To: "a"}}}})
	}
	x, err := tree.Open(tree.Config{Lanes: 1})
	if err != nil {
		t.Fatal(err)
	}
	q = indexer.Query{Group: 1, Partition: 2}
	for i := range blocks {
		q.Locals = append(q.Locals, uint64(i)*0x9e3779b97f4a7c15+1)
	}
	w := x.NewWriter()
	var f indexer.FrameBuilder
	for i := range workers {
		apply(state.Command{Register: &state.Registration{Node: "a", Registration: catalog.Registration{
			Worker: fmt.Sprint(i), Group: testGroup, BlockSize: 16, Endpoint: fmt.Sprintf("tcp://w%d:1", i),
		}}})
		depth := blocks // every eighth worker holds a shorter prefix
		if i%8 == 0 {
			depth = 1 + i%blocks
		}
		f.Reset(indexer.Header{Group: 1, Partition: 2, Slot: indexer.Slot(i), Incarnation: 1, AssignmentEpoch: 1, Sequence: 1})
		locals, engines := f.Store(indexer.Device, 0, 0, indexer.Parent{}, depth)
		copy(locals, q.Locals)
		copy(engines, q.Locals)
		if err := w.Write(f.Frame()); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Flush(context.Background()); err != nil {
		t.Fatal(err)
	}
	w.Close()
	for _, fault := range faults {
		for _, c := range fault(st.View()) {
			apply(c)
		}
	}
	view := st.View()
	type route struct{ node, method string }
	handlers := map[route]func(context.Context, string, []byte) ([]byte, error){}
	ask := func(peer, method string, _ time.Duration, req []byte, done func([]byte, error)) func(error) {
		done(handlers[route{peer, method}](context.Background(), "b", req))
		return func(error) {}
	}
	node := func(name string, boot uint64) *Search {
		s, err := New(Config{Name: name, Boot: boot, Deadline: time.Minute, Hedge: -1}, Deps{
			View: func() *state.View { return view }, Index: x, Owner: allReadable{},
			Ask: ask, AskBatched: ask, Flush: func() {},
			HandleQuickly: func(string, func(string, []byte) ([]byte, bool)) {},
			Handle: func(method string, fn func(context.Context, string, []byte) ([]byte, error)) {
				handlers[route{name, method}] = fn
			},
			Lag:         func() time.Duration { return 0 },
			CaughtUp:    func() time.Time { return time.Time{} },
			Alive:       func(string) bool { return true },
			ReadIndex:   func(context.Context) (uint64, error) { return index, nil },
			WaitApplied: func(context.Context, uint64) error { return nil },
			Peek: func(context.Context, string, indexer.GroupID, indexer.Slot, uint64, []indexer.PartitionID, func(indexer.PartitionID, indexer.Extent) error) error {
				return nil
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		if err := s.proveLease(context.Background(), s.lease.now(), time.Second); err != nil {
			t.Fatal(err)
		}
		s.lease.tserve = time.Hour
		return s
	}
	a, b := node("a", 1), node("b", 2)
	owner, other = a.NewSearcher(), b.NewSearcher()
	t.Cleanup(func() {
		owner.Close()
		other.Close()
		a.Close()
		if err := x.Close(); err != nil {
			t.Error(err)
		}
	})
	return owner, other, q
}

// match runs a request with one match, and checks that it is complete and has want rows.
func match(t testing.TB, x *Searcher, q indexer.Query, out []indexer.Sets, want int) {
	x.Begin(context.Background())
	x.ScoreSets([]indexer.Read{{Query: q}}, out)
	if c, err := x.Completeness(); c.Partial || c.Stale || err != nil || out[0].Scores.Len() != want {
		t.Fatalf("%d rows, %+v, %v", out[0].Scores.Len(), c, err)
	}
}

// Local reads do not allocate, and remote reads allocate little.
func TestLocalAllocatesNothing(t *testing.T) {
	owner, other, q := pair(t, 100, 50)
	out := make([]indexer.Sets, 1)
	match(t, owner, q, out, 100)
	if n := testing.AllocsPerRun(100, func() { match(t, owner, q, out, 100) }); n != 0 {
		t.Errorf("%v allocations", n)
	}
	match(t, other, q, out, 100)
	if n := testing.AllocsPerRun(100, func() { match(t, other, q, out, 100) }); n > 25 {
		t.Errorf("%v allocations of a call", n)
	}
}

type noLinks struct{}

func (noLinks) Ack(link.Session, uint64)  {}
func (noLinks) Current(link.Session) bool { return true }
func (noLinks) End(link.Session)          {}

// withReplicas returns a searcher for the same node that uses a real owner's replica table.
func (x *Searcher) withReplicas(t testing.TB, p indexer.PartitionID, workers int) *Searcher {
	o, err := receive.New(receive.Config{
		Name: "a", Index: x.s.deps.Index, Links: noLinks{}, Broken: func(context.Context, string, indexer.Header) error { return nil },
		FlushLocal: func(context.Context, indexer.GroupID, indexer.Slot) error { return nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	g, _ := x.s.deps.View().Catalog.GroupByID(1)
	for slot := range uint32(workers) {
		h, _ := g.Holder(slot)
		o.OpenLocal(wire.SlotIncarnation{Group: 1, Slot: indexer.Slot(slot), Incarnation: h.Incarnation}, 1, []indexer.PartitionID{p})
	}
	deps := x.s.deps
	deps.Owner = o
	s, err := New(x.s.cfg, deps)
	if err != nil {
		t.Fatal(err)
	}
	s.lease = x.s.lease
	out := s.NewSearcher()
	t.Cleanup(func() {
		out.Close()
		s.Close()
	})
	return out
}

func BenchmarkMatch(b *testing.B) {
	for _, workers := range []int{16, 2000} {
		owner, other, q := pair(b, workers, 500)
		withReplicas := owner.withReplicas(b, q.Partition, workers)
		out := make([]indexer.Sets, 1)
		for _, c := range []struct {
			name string
			ask  func()
		}{
			{"index", func() { owner.reader.MatchSets(q, 0, &out[0]) }},
			{"owner", func() { match(b, owner, q, out, workers) }},
			{"owner with replicas", func() { match(b, withReplicas, q, out, workers) }},
			{"call", func() { match(b, other, q, out, workers) }},
		} {
			b.Run(fmt.Sprintf("workers=%d/%s", workers, c.name), func(b *testing.B) {
				b.ReportAllocs()
				for b.Loop() {
					c.ask()
				}
			})
		}
	}
}
