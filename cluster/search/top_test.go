package search

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// wideRig has partition 0 striped over the pairs a and b, c and d, and e and f. Slot i is at pair i%3.
type wideRig struct {
	*rig
	runs indexer.Run
}

const wideSlots = 9

func newWideRig(t testing.TB) *wideRig {
	both := []string{"a", "b"}
	r := &wideRig{rig: newRig(t, nil, []string{"a", "b", "c", "d", "e", "f"}, both, both, both, both)}
	for i := range wideSlots {
		r.addWorker(i, "vLLM")
	}
	var thirds [3]shard.StripeSet
	for stripe := range shard.AllStripes.All() {
		thirds[stripe%3] |= stripe.Set()
	}
	r.moveAll(state.Move{To: "c", Drop: "a", Except: ^thirds[1]}, state.Move{To: "d", Drop: "b", Except: ^thirds[1]})
	r.moveAll(state.Move{To: "e", Drop: "a", Except: ^thirds[2]}, state.Move{To: "f", Drop: "b", Except: ^thirds[2]})
	time.Sleep(2 * time.Second) // leases for this map
	return r
}

// addWorker registers the worker that gets the next slot, i.
func (r *wideRig) addWorker(i int, engineType string) {
	r.apply(state.Command{Register: &state.Registration{Node: "a", EvenStripes: true, Registration: catalog.Registration{
		Worker: fmt.Sprint(i), EngineType: engineType, Group: testGroup, BlockSize: 16, Endpoint: fmt.Sprintf("tcp://%d:1", i),
	}}})
}

// change applies a frame at the owners of a slot.
func (r *wideRig) change(slot indexer.Slot, build func(*indexer.FrameBuilder)) {
	var b indexer.FrameBuilder
	b.Reset(indexer.Header{Group: 1, Slot: slot})
	build(&b)
	for name, node := range r.nodes {
		if !r.state.View().Owned(0, name).Has(shard.Stripe(slot % shard.Stripes)) {
			continue
		}
		w := node.index.NewWriter()
		if err := w.Write(b.Frame()); err != nil {
			r.t.Fatal(err)
		}
		w.Close()
	}
}

// hold stores a path as a new run.
func (r *wideRig) hold(slot indexer.Slot, anchor uint64, tier indexer.Tier, path []uint64) {
	r.runs++
	r.change(slot, func(b *indexer.FrameBuilder) {
		locals, engines := b.Store(tier, r.runs, 0, indexer.Parent{Anchor: anchor}, len(path))
		copy(locals, path)
		copy(engines, path)
	})
}

func (r *wideRig) clear(slot indexer.Slot) {
	r.change(slot, func(b *indexer.FrameBuilder) { b.Clear(indexer.AllTiers) })
}

// answer is the result of a request with one read.
type answer struct {
	reference.Result
	indexer.Completeness
	rpcs     uint64
	usedTops bool
}

func (r *wideRig) ask(ctx context.Context, node string, read indexer.Read) (a answer) {
	s := r.nodes[node].s
	before := s.Stats().Calls
	x := s.NewSearcher()
	defer x.Close()
	x.Begin(ctx)
	a.Result = x.rows(read)
	a.Completeness, _ = x.Completeness()
	a.rpcs = s.Stats().Calls - before
	a.usedTops = x.UsedTops()
	return a
}

// queryGap is the time between the queries of a busy coordinator.
const queryGap = 5 * time.Millisecond

// traffic sends queries to node a for a while, and returns their mean number of RPCs.
func (r *wideRig) traffic(d time.Duration, next func() indexer.Read) float64 {
	queries := int(d / queryGap)
	rpcs := uint64(0)
	for range queries {
		time.Sleep(queryGap)
		rpcs += r.ask(r.t.Context(), "a", next()).rpcs
	}
	return float64(rpcs) / float64(queries)
}

// prompt returns the blocks of some numbered parts, of four blocks each.
func prompt(parts ...int) (blocks []uint64) {
	for _, part := range parts {
		blocks = append(blocks, path(part)[:4]...)
	}
	return blocks
}

func readOf(blocks []uint64) indexer.Read {
	return indexer.Read{Query: indexer.Query{Group: 1, Locals: blocks}}
}

// newConversations returns reads that have part 0, the system prompt, and then a part that no worker holds.
func newConversations() func() indexer.Read {
	part := 1_000_000
	return func() indexer.Read {
		part++
		return readOf(prompt(0, part))
	}
}

// followingRig returns a rig in which slot i holds the system prompt and part 1+i. Node a has just renewed its tops.
func followingRig(t *testing.T) *wideRig {
	r := newWideRig(t)
	for slot := range wideSlots {
		r.hold(indexer.Slot(slot), 0, indexer.Device, prompt(0, 1+slot))
	}
	r.traffic(time.Second, newConversations())
	r.renew()
	return r
}

// renew gives node a new tops of all other owners, by queries for their conversations.
func (r *wideRig) renew() {
	for range 8 {
		time.Sleep(topInterval / 2)
		for _, part := range []int{2, 3} {
			r.ask(r.t.Context(), "a", readOf(prompt(0, part)))
		}
	}
}

func TestQueryAsksOnlyTheOwnerOfItsExit(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := followingRig(t)
		long := slices.Concat(prompt(0, 5), counting(3*headHashes))
		r.hold(4, 0, indexer.Device, long)
		for _, c := range []struct {
			name   string
			blocks []uint64
			rpcs   uint64
		}{
			{"a new conversation", prompt(0, 99), 0},
			{"the system prompt alone", prompt(0), 0},
			{"a local conversation", prompt(0, 1, 99), 0},
			{"a remote conversation", prompt(0, 6, 99), 1},
			{"one that is longer than a head", long, 1},
			{"half of the system prompt", prompt(0)[:2], 2},
		} {
			got := r.ask(t.Context(), "a", readOf(c.blocks))
			want := r.ask(indexer.WithUncounted(t.Context()), "a", readOf(c.blocks))
			if d := cmp.Diff(want.Result, got.Result, wireOptions); d != "" || got.rpcs != c.rpcs || len(got.Rows) != wideSlots {
				t.Errorf("%s: %d RPCs, want %d; rows %v; (-trees +tops):\n%s", c.name, got.rpcs, c.rpcs, got.Rows, d)
			}
		}
		if rpcs := r.traffic(topIdle+2*time.Second, newConversations()); rpcs > 0.2 {
			t.Errorf("%.2f RPCs for a new conversation", rpcs)
		}
		return r.rig
	})
}

// Uncounted requests use no tops, so they are the control.
func TestTopsGiveTheScoresOfTheTrees(t *testing.T) {
	for seed := range uint64(6) {
		inBubble(t, func(t *testing.T) *rig {
			r := newWideRig(t)
			rng := rand.New(rand.NewPCG(seed, 1))
			traits := indexer.Traits{Hybrid: seed%2 == 0, Chunk: uint32(seed % 3 * 2), MinLoad: uint32(seed / 3 * 3)}
			details := indexer.Details(seed % 4)
			randomPrompt := func() []uint64 { return prompt(rng.IntN(2), 2+rng.IntN(3), 5+rng.IntN(30)) }
			randomRead := func() indexer.Read {
				read := readOf(randomPrompt()[:4*(1+rng.IntN(3))])
				read.Traits = traits
				read.Details = details
				read.Selection = indexer.Selection{TopK: rng.IntN(4), Seed: uint16(rng.Uint32())}
				if rng.IntN(4) == 0 {
					read.Selection.Except = []indexer.Slot{indexer.Slot(rng.IntN(wideSlots))}
				}
				read.Sequence = rng.IntN(2) == 0
				for i := 1; read.Sequence && i < len(read.Locals); i++ {
					read.Locals[i] = blockhash.NextSequence(read.Locals[i-1], read.Locals[i], false)
				}
				return read
			}
			fromTops := 0
			for range 5 {
				r.clear(indexer.Slot(rng.IntN(wideSlots)))
				for range 10 {
					anchors := (&topKey{traits: traits}).anchors()
					anchor := anchors[rng.IntN(len(anchors))]
					tier := indexer.Tier(rng.IntN(int(indexer.NumTiers)))
					r.hold(indexer.Slot(rng.IntN(wideSlots)), anchor, tier, randomPrompt()[:3+rng.IntN(10)])
				}
				r.traffic(topLifetime+queryGap, randomRead)
				for range 40 {
					time.Sleep(time.Millisecond)
					read := randomRead()
					got := r.ask(t.Context(), "a", read)
					want := r.ask(indexer.WithUncounted(t.Context()), "a", read)
					if d := cmp.Diff(want.Result, got.Result, wireOptions); d != "" || got.Partial || got.Stale || want.usedTops {
						t.Errorf("seed %d, %+v: %+v; (-trees +tops):\n%s", seed, read, got.Completeness, d)
					}
					if got.usedTops {
						fromTops++
					}
				}
			}
			if fromTops < 80 {
				t.Errorf("seed %d: only %d of 200 responses used tops", seed, fromTops)
			}
			return r.rig
		})
	}
}

// Worker 1 is at the pair c and d, whose tops its handover ends. Those of e and f stay in use.
func TestHandoverEndsOnlyTheTopsOfItsStripe(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := followingRig(t)
		expect := func(when string, tops int) {
			r.renew()
			x := r.nodes["a"].s.NewSearcher()
			defer x.Close()
			x.Begin(t.Context())
			x.rows(readOf(prompt(0, 99)))
			if x.topsUsed != tops {
				t.Errorf("%s: %d tops are used, want %d", when, x.topsUsed, tops)
			}
		}
		r.handOver("1", state.HandoverOffer, state.HandoverSubscribed)
		expect("during the handover", 1)
		r.handOver("1", state.HandoverCancel)
		expect("just after it", 1)
		r.traffic(2*maxPause, newConversations())
		expect("later", 2)
		return r.rig
	})
}

func TestTopsEnd(t *testing.T) {
	others := []string{"c", "d", "e", "f"}
	// keepAsking lets time pass without the gap after which a coordinator stops following.
	keepAsking := func(r *wideRig, d time.Duration) { r.traffic(d, newConversations()) }
	// An owner may have read a top at the instant of the event, and that top is valid for all of its lifetime.
	const expired = topLifetime + queryGap
	// Workers 1 and 2 are at the two other pairs.
	handOver := func(r *wideRig, steps ...state.HandoverStep) {
		r.handOver("1", steps...)
		r.handOver("2", steps...)
	}
	for _, c := range []struct {
		name  string
		event func(r *wideRig)
		ends  bool
	}{
		{"nothing happens", func(*wideRig) {}, false},
		{"the catalog changes", func(r *wideRig) { r.register("new") }, true},
		{"the shard map changes", func(r *wideRig) { r.move(1, "c", "b") }, true},
		{"a handover is offered", func(r *wideRig) { handOver(r, state.HandoverOffer) }, false},
		{"a handover pauses a stream", func(r *wideRig) {
			handOver(r, state.HandoverOffer, state.HandoverSubscribed)
			r.renew()
		}, true},
		{"a handover has just ended", func(r *wideRig) {
			handOver(r, state.HandoverOffer, state.HandoverSubscribed, state.HandoverCancel)
			r.renew()
		}, true},
		{"it has ended earlier", func(r *wideRig) {
			handOver(r, state.HandoverOffer, state.HandoverSubscribed, state.HandoverRelease, state.HandoverFinish)
			keepAsking(r, 2*maxPause)
			r.renew()
		}, false},
		{"a backlog ends", func(r *wideRig) {
			time.Sleep(queryGap) // a top from the same instant would count as read after the backlog
			r.mu.Lock()
			defer r.mu.Unlock()
			r.nodes["a"].caughtUp = time.Now()
		}, true},
		{"the owners seem dead", func(r *wideRig) {
			r.mu.Lock()
			defer r.mu.Unlock()
			for _, name := range others {
				r.nodes["a"].dead[name] = true
			}
		}, true},
		{"the owners die unnoticed", func(r *wideRig) {
			for _, name := range others {
				r.kill(name)
			}
			keepAsking(r, expired)
		}, true},
		{"the owners' replicas lag", func(r *wideRig) {
			for _, name := range others {
				r.nodes[name].frameLag.Store(int64(maxTopLag))
			}
			keepAsking(r, expired)
		}, true},
		{"the owners lose their leases", func(r *wideRig) {
			r.isolate(true, others...)
			keepAsking(r, 5*time.Second+topLifetime)
		}, true},
	} {
		inBubble(t, func(t *testing.T) *rig {
			r := followingRig(t)
			c.event(r)
			if got := r.ask(t.Context(), "a", readOf(prompt(0, 99))); got.usedTops == c.ends {
				t.Errorf("%s: tops are used: %t", c.name, got.usedTops)
			}
			return r.rig
		})
	}
}

func TestSlotThatATopLacksIsRequested(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := followingRig(t)
		for i, name := range []string{"c", "d"} {
			r.mu.Lock()
			r.nodes[name].toggle(replicaKey{0, 1}, true)
			r.mu.Unlock()
			r.traffic(topLifetime, newConversations())
			r.renew()
			got := r.ask(t.Context(), "a", readOf(prompt(0, 99)))
			if !got.usedTops || got.Partial != (i == 1) || len(got.Rows) != wideSlots-i {
				t.Errorf("slot 1 is out of sync at %d owners: %+v", i+1, got)
			}
		}
		return r.rig
	})
}

// A pooled block may take 200 ms to be indexed without a doubt, so a top's age would exceed the staleness bound.
func TestPoolIsReadFromTheTrees(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := followingRig(t)
		const pool = wideSlots + 1 // at c and d
		r.addWorker(wideSlots, "vLLM")
		r.addWorker(pool, catalog.PoolType)
		next := newConversations()
		r.traffic(time.Second, next)
		// A renewal may go to the replica that has no top yet, so node a lacks one at times.
		for i := 0; i < 100 && !r.ask(t.Context(), "a", next()).usedTops; i++ {
			time.Sleep(queryGap)
		}
		r.hold(pool, 0, indexer.Host, prompt(0, 99))
		got := r.ask(t.Context(), "a", readOf(prompt(0, 99)))
		if len(got.Tiers) != 1 || got.rpcs != 1 || !got.usedTops {
			t.Errorf("want the pool's score from one RPC, and the others from a top: %+v", got)
		}
		return r.rig
	})
}

func TestTopsCostNothingWithoutUse(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := followingRig(t)
		served := func() (n int64) {
			for _, node := range r.nodes {
				n += node.served.Load()
			}
			return n
		}
		before := served()
		time.Sleep(2 * topIdle)
		if n := served() - before; n != 0 {
			t.Errorf("%d RPCs without a query", n)
		}
		next := newConversations()
		for range 20 {
			time.Sleep(topLifetime + queryGap)
			r.ask(t.Context(), "a", next())
		}
		for name, node := range r.nodes {
			if n := node.s.tops.bytes(); n != 0 {
				t.Errorf("%s has %d bytes of tops for rare queries", name, n)
			}
		}
		return r.rig
	})
}

func TestTopsNeedProtocol16(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := newWideRig(t)
		old := *r.state.View()
		old.Protocol = state.Protocol15
		for _, node := range r.nodes {
			node.view.Store(&old)
		}
		if rpcs := r.traffic(time.Second, newConversations()); rpcs != 2 || r.nodes["c"].s.tops.bytes() != 0 {
			t.Errorf("%.2f RPCs for each query, and %d bytes of tops", rpcs, r.nodes["c"].s.tops.bytes())
		}
		return r.rig
	})
}

// The conversations fill several filters, and more of them are popular than a top has room for.
func TestTopsFollowManyExitsAndPrefixes(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := followingRig(t)
		next := newConversations()
		const batch = 25
		for first := 100; first < 100+20*batch; first += batch {
			for part := first; part < first+batch; part++ {
				r.hold(1, 0, indexer.Device, prompt(0, part))
			}
			r.traffic(topLifetime+queryGap, next)
			for i := range 2 * popularFrom * batch {
				got := r.ask(t.Context(), "a", readOf(prompt(0, first+i%batch, 99)))
				if !slices.Contains(got.Rows, reference.Row{Slot: 1, Depth: 8}) {
					t.Errorf("conversation %d: %v", first+i%batch, got.Rows)
				}
			}
		}
		most := 0
		for _, source := range r.nodes["c"].s.tops.sources.Range {
			most = max(most, len(source.(*topSource).latest.Load().prefixes))
		}
		if rpcs := r.traffic(time.Second, next); rpcs > 0.3 || most != maxTopPrefixes {
			t.Errorf("%.2f RPCs for a new conversation, with %d prefixes in the top", rpcs, most)
		}
		return r.rig
	})
}
