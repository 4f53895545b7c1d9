package plan

import (
	"fmt"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

const stripedPartitions = 32

// stripedWorld has two workers in every stripe.
func stripedWorld(t *testing.T, nodes int) *world {
	w := newWorld(t, stripedPartitions, 2)
	for i := range nodes {
		w.join(fmt.Sprint("n", i))
	}
	w.settle()
	for n := range 2 * shard.Stripes {
		w.must(state.Command{Register: &state.Registration{EvenStripes: true, Registration: catalog.Registration{
			Worker: fmt.Sprint(n), Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: fmt.Sprint("tcp://w:", n), ReplayEndpoint: "tcp://r:1",
		}}})
	}
	w.settle()
	return w
}

// perStripe sets every stripe of partition p to first[p], and those of the remaining partitions to others.
func perStripe(others uint64, first ...uint64) ByStripe {
	out := ByStripe{}
	for p := range uint32(stripedPartitions) {
		for s := range shard.Stripes {
			if out.Of(p)[s] = others; int(p) < len(first) {
				out[p][s] = first[p]
			}
		}
	}
	return out
}

// measure plans by new loads until nothing moves, and returns the balance of held blocks.
func (w *world) measure(held, rates ByStripe) float64 {
	w.loads = NewLoads(stripedPartitions, held, rates, 0)
	w.weights = w.loads.Weights()
	w.settle()
	v := w.s.View()
	for p := range uint32(stripedPartitions) {
		if n := v.ReadyReplicas(p, func(name string) bool { return w.health[name] == Alive }); n != 2 {
			w.t.Fatalf("partition %d has a stripe with %d ready replicas: %v", p, n, v.Owners[p])
		}
	}
	return HeldBalance(v, held)
}

func TestStripesFollowTheHotPrompts(t *testing.T) {
	w := stripedWorld(t, 8)
	for _, step := range []struct {
		name    string
		held    ByStripe
		striped int
	}{
		{"one system prompt", perStripe(0, 40_000), 1},
		{"another one", perStripe(0, 0, 40_000), 1},
		{"three", perStripe(0, 15_000, 46_000, 39_000), 3},
		{"three in another order", perStripe(0, 46_000, 15_000, 39_000), 3},
		{"half of the load", perStripe(1000, 31_000), 1},
		{"no hot prompt", perStripe(1000), 0},
	} {
		balance := w.measure(step.held, nil)
		if got := w.s.View().StripedPartitions(); balance > 1.11 || got > step.striped || got == 0 && step.striped > 0 {
			t.Errorf("%s: balance %.3f with %d striped partitions", step.name, balance, got)
		}
	}
}

func TestIngestNodeOwnsItsStripe(t *testing.T) {
	w := stripedWorld(t, 8)
	w.measure(perStripe(0, 40_000), nil)
	v := w.s.View()
	for source, a := range v.Assignments {
		if !v.Owned(0, a.Node).Has(v.SourceStripe(source)) {
			t.Errorf("%s reads source %d and does not own its stripe", a.Node, source)
		}
	}
}

func TestStripingHasHysteresis(t *testing.T) {
	w := stripedWorld(t, 8)
	const below, above = DefaultStripeFrom / shard.Stripes * 3 / 4, DefaultStripeFrom / shard.Stripes * 5 / 4
	for i, step := range []struct {
		held    uint64
		striped bool
	}{{below, false}, {above, true}, {below, true}, {below / 2, false}, {below, false}} {
		if w.measure(perStripe(0, step.held), nil); w.s.View().Striped(0) != step.striped {
			t.Errorf("step %d: striped is not %t", i, step.striped)
		}
	}
	held := perStripe(0, 40_000)
	w.measure(held, nil)
	before := w.movesBegun
	for s := range shard.Stripes {
		held[0][s] += uint64(s*s%7) * 500
	}
	if w.measure(held, nil); w.movesBegun != before {
		t.Errorf("noise moved %d replicas", w.movesBegun-before)
	}
}

func TestWriteRateAloneStripes(t *testing.T) {
	w := stripedWorld(t, 8)
	if w.measure(perStripe(1000), perStripe(0, 100)); w.s.View().Striped(0) {
		t.Error("a trickle of writes striped a partition")
	}
	if w.measure(perStripe(1000), perStripe(0, busyRate/shard.Stripes)); !w.s.View().Striped(0) {
		t.Error("the partition with all the writes is not striped")
	}
}

func TestStripesSurviveMembershipChanges(t *testing.T) {
	w, held := stripedWorld(t, 6), perStripe(10, 40_000)
	w.measure(held, nil)
	for _, change := range []func(){
		func() { w.join("n6") },
		func() { w.join("n1"); w.join("n2") }, // restarts
		func() { w.must(state.Command{Leave: new("n0")}) },
		func() { w.health["n3"] = Gone; w.must(state.Command{Remove: new("n3")}) },
	} {
		change()
		if balance := w.measure(held, nil); balance > 1.1 {
			t.Errorf("balance %.3f on %v", balance, w.s.View().Owners[0])
		}
	}
	if n := len(w.s.View().Members); n != 5 {
		t.Errorf("%d members", n)
	}
}

// Eight streams cannot be divided evenly among three nodes. Moving nearly empty partitions does
// not relieve the fullest node, so it keeps its share of them.
func TestEmptyPartitionsStaySpreadBesideAHotOne(t *testing.T) {
	for _, c := range []struct{ perStream, cold uint64 }{{7000, 0}, {7000, 10}, {5_000_000, 0}, {5_000_000, 500}} {
		w, held := stripedWorld(t, 3), perStripe(c.cold, 0)
		for s := range 8 {
			held[0][s] = c.perStream
		}
		w.measure(held, nil)
		w.join("n1") // a restart
		w.measure(held, nil)
		for _, m := range w.s.View().Members {
			if owned, _ := w.replicasAt(m.Name); owned < 18 || owned > 24 || !w.s.View().Striped(0) {
				t.Errorf("%+v: %s owns %d of %d partitions", c, m.Name, owned, stripedPartitions)
			}
		}
	}
}
