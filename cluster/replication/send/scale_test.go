package send

import (
	"context"
	"fmt"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
)

// largeFixture returns one node of an eight-node cluster with 512 partitions, ingesting that many streams.
func largeFixture(b testing.TB, sources int) *fixture {
	p := newEmptyFixture(b, 512, nil)
	p.mu.discard = true
	var names []string
	for i := range 8 {
		name := string(rune('a' + i))
		names = append(names, name)
		if i >= 3 {
			p.do(state.Command{Introduce: &state.Member{Name: name, ServerID: name, Boot: uint64(i + 1)}})
		}
		if i > 0 {
			p.fan.OnPeer(sessionTo(name, uint64(i)), true)
		}
	}
	var moves []state.Move
	for q := range uint32(512) {
		moves = append(moves, state.Move{Partition: q, To: names[q%8]})
	}
	p.do(state.Command{Begin: &state.Begin{Moves: moves}})
	for i := range moves {
		moves[i].To = names[(uint32(i)+1)%8]
	}
	p.do(state.Command{Begin: &state.Begin{Moves: moves}})
	for i := range sources {
		p.index++
		r := p.state.Apply(p.index, state.Command{Register: &state.Registration{Node: "a", Registration: catalog.Registration{
			Worker: fmt.Sprint("i", i), Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: fmt.Sprint("tcp://e:", i),
		}}})
		if r.Err() != nil {
			b.Fatal(r.Err())
		}
	}
	p.fan.SetView(p.state.View())
	return p
}

func TestViewCostsOnlyItsChangedSlots(t *testing.T) {
	bytesOfViews := func(sources int) (bytes uint64) {
		p := largeFixture(t, sources)
		for _, s := range p.state.View().Catalog.Sources()[:20] {
			for _, c := range []state.Command{
				{Assign: &state.Assign{Source: s.ID, Node: "b"}},
				{Assign: &state.Assign{Source: s.ID, Node: "a"}},
				{CaughtUp: &state.CaughtUp{Worker: s.Worker, Incarnation: s.ID}},
			} {
				p.index++
				must(t, p.state.Apply(p.index, c).Err())
				v := p.state.View()
				var before, after runtime.MemStats
				runtime.ReadMemStats(&before)
				p.fan.SetView(v)
				runtime.ReadMemStats(&after)
				bytes += after.TotalAlloc - before.TotalAlloc
			}
		}
		if got := p.fan.Stats().Slots; got != sources {
			t.Errorf("%d slots, want %d", got, sources)
		}
		return bytes
	}
	if small, large := bytesOfViews(300), bytesOfViews(3000); 5*large > 6*small {
		t.Errorf("%d bytes with 300 slots, and %d with 3,000", small, large)
	}
}

// Each adoption of a failover wakes Run.
func TestWakeUpsShareTheirScans(t *testing.T) {
	visits := func(sources int) (n int) {
		synctest.Test(t, func(t *testing.T) {
			p := largeFixture(t, sources)
			p.fan.cfg.Alive = func(string) bool { // a scan asks for each new slot
				n++
				return true
			}
			ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
			defer cancel()
			go func() {
				for transport.Sleep(ctx, time.Millisecond) == nil {
					p.fan.wakeUp()
				}
			}()
			_ = p.fan.Run(ctx) // it returns the context's error
		})
		return n
	}
	if small, large := visits(100), visits(1000); small == 0 || large > 2*small {
		t.Errorf("%d visits with 100 slots, and %d with 1,000", small, large)
	}
}

// BenchmarkScan measures a scan of 2,000 slots. Changes to sessions, views and resyncs each trigger one.
func BenchmarkScan(b *testing.B) {
	p := largeFixture(b, 2000)
	b.ReportAllocs()
	for b.Loop() {
		p.fan.scan(p.fan.table.Load(), time.Now(), nil)
	}
}

// BenchmarkSetView measures the cost of one Raft entry with 2,000 slots.
func BenchmarkSetView(b *testing.B) {
	p := largeFixture(b, 2000)
	b.ReportAllocs()
	for b.Loop() {
		p.do(state.Command{Introduce: &state.Member{Name: "a", ServerID: "a", Boot: 1}})
	}
}

// scan visits all slots.
func (f *Fanout) scan(t *table, now time.Time, needs []resyncNeed) ([]resyncNeed, bool) {
	return f.scanSlots(t, t.slots.own, now, needs)
}

func TestMovedStreamsCostNoScanOfTheOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const sources = 3000
		p := largeFixture(t, sources)
		var visits atomic.Int64
		p.fan.cfg.Alive = func(string) bool { // a scan asks for each new slot and peer
			visits.Add(1)
			return true
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go p.fan.Run(ctx)
		synctest.Wait()
		perScan := visits.Swap(0)
		for _, s := range p.state.View().Catalog.Sources()[:20] {
			p.do(state.Command{Assign: &state.Assign{Source: s.ID, Node: "b"}})
			p.do(state.Command{Assign: &state.Assign{Source: s.ID, Node: "a"}})
			time.Sleep(30 * time.Millisecond)
		}
		if n := visits.Load(); perScan < sources || n > perScan/10 {
			t.Errorf("%d visits for 20 moves, and %d for a scan", n, perScan)
		}
	})
}
