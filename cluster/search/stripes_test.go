package search

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

const oddStripes = shard.StripeSet(0xaaaa_aaaa_aaaa_aaaa)

// striped has four workers in stripes 0 to 3. In partition 0, a and b own the even stripes and
// c and d the odd ones. It returns a path there, of which worker i holds 2i+2 blocks.
func striped(t testing.TB) (*rig, int) {
	both := []string{"a", "b"}
	r := newRig(t, nil, []string{"a", "b", "c", "d"}, both, both, both, both)
	for i := range 4 {
		r.apply(state.Command{Register: &state.Registration{Node: "a", EvenStripes: true, Registration: catalog.Registration{
			Worker: fmt.Sprint(i), Group: testGroup, BlockSize: 16, Endpoint: fmt.Sprintf("tcp://%d:1", i),
		}}})
	}
	r.moveAll(state.Move{To: "c", Drop: "a", Except: ^oddStripes}, state.Move{To: "d", Drop: "b", Except: ^oddStripes})
	n := r.pathIn(0, 0)
	for i := range 4 {
		g, slot := r.slot(fmt.Sprint(i))
		for name, node := range r.nodes {
			depth := 1 // leftover blocks at a former owner must never count
			if r.state.View().Owned(0, name).Has(shard.Stripe(i)) {
				depth = 2*i + 2
			}
			node.write(g, 0, slot, n, depth)
		}
		r.held[heldKey{fmt.Sprint(i), n}] = uint32(2*i + 2)
	}
	time.Sleep(2 * time.Second) // leases for this map
	return r, n
}

func TestScatterGatherServesEveryKindOfRead(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r, n := striped(t)
		for name, node := range r.nodes {
			r.check(name, n, r.query(name, n))
			if s := node.s.Stats(); s.Calls != 1 || s.OwnersPerQuery != 2 {
				t.Errorf("%s: %d calls, %v owners per query, want 1 and 2", name, s.Calls, s.OwnersPerQuery)
			}
			x, q := node.s.NewSearcher(), r.pathQuery(n)
			x.Begin(t.Context())
			if got := x.AppendPath(nil, indexer.SequenceQuery{Group: 1, Sequence: sequence(n)}); !slices.Equal(got, path(n)) {
				t.Errorf("%s: path %v, want %v", name, got, path(n))
			}
			rows := []reference.Row{{Slot: 0, Depth: 2}, {Slot: 1, Depth: 4}, {Slot: 2, Depth: 6}, {Slot: 3, Depth: 8}}
			prefixes := x.prefixes(q)
			for _, row := range rows {
				if p := prefixes[row.Slot]; p.Device != row.Depth {
					t.Errorf("%s: prefix of slot %d is %+v", name, row.Slot, p)
				}
			}
			for _, row := range rows {
				for i, b := range x.Explain(q, row.Slot, nil) {
					if !b.Known || b.Tiers.Has(indexer.Device) != (i < int(row.Depth)) {
						t.Errorf("%s: block %d of slot %d is %+v", name, i, row.Slot, b)
					}
				}
				blocks := 0
				err := node.s.DumpSlot(t.Context(), 1, row.Slot, r.incarnation(fmt.Sprint(row.Slot)), func(s indexer.Extent) error {
					blocks += len(s.Locals)
					return nil
				})
				if err != nil || blocks != int(row.Depth) {
					t.Errorf("%s: dump of slot %d has %d blocks, %v", name, row.Slot, blocks, err)
				}
			}
			if c, err := x.Completeness(); c.Partial || c.Stale || err != nil {
				t.Errorf("%s: %+v, %v", name, c, err)
			}
			x.Close()
		}
		return r
	})
}

func TestMissingStripesNameTheirWorkers(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r, n := striped(t)
		r.kill("c")
		r.check("one owner is dead", n, r.query("a", n))
		r.kill("d")
		got := r.query("a", n)
		if !maps.Equal(got.depth, map[string]uint32{"0": 2, "2": 6}) || !got.Partial || len(got.Missing) != 2 ||
			!strings.HasPrefix(got.Missing[0], "partition 0 stripe 1 (instances 1): ") || !strings.HasPrefix(got.Missing[1], "partition 0 stripe 3 (instances 3): ") {
			t.Errorf("%+v", got)
		}
		return r
	})
}

func TestUnreadableSlotIsReadFromItsStripesOtherOwner(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r, n := striped(t)
		r.setOutOfSync(true, "0", n, "a")
		r.setOutOfSync(true, "1", n, "c")
		r.setOutOfSync(true, "3", n, "d")
		for name := range r.nodes {
			r.check(name, n, r.query(name, n))
		}
		r.setOutOfSync(true, "1", n, "d")
		if got := r.query("a", n); len(got.depth) != 3 || len(got.Missing) != 1 || !strings.HasPrefix(got.Missing[0], "instance 1 ") {
			t.Errorf("%+v", got)
		}
		return r
	})
}

func TestSlowStripeIsHedged(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r, n := striped(t)
		r.nodes["c"].index.pause.Store(int64(time.Second))
		r.nodes["a"].s.peer("d").note(time.Millisecond, time.Now()) // c seems faster
		r.check("a", n, r.query("a", n))
		if s := r.nodes["a"].s.Stats(); s.Calls != 2 || s.HedgesWon != 1 || r.nodes["b"].served.Load() != 0 {
			t.Errorf("%+v; b served %d", s, r.nodes["b"].served.Load())
		}
		time.Sleep(2 * time.Second)
		return r
	})
}

// An owner that matches all of a head gets the whole prompt at once, although the RPC to a stalled one is still in flight.
func TestHedgedHeadIsContinued(t *testing.T) {
	for _, stalled := range []string{"c", "d"} {
		inBubble(t, func(t *testing.T) *rig {
			r, _ := striped(t)
			read := hybridRead(counting(5 * headHashes))
			const held = headHashes + 100
			r.storeHybrid(1, read.Locals[:held], 7)
			r.nodes["a"].s.peer("d").note(time.Millisecond, time.Now()) // c is asked first
			r.nodes["c"].index.pause.Store(int64(70 * time.Millisecond))
			r.nodes["d"].index.pause.Store(int64(30 * time.Millisecond))
			r.nodes[stalled].index.pause.Store(int64(time.Second))
			got, calls := r.score("a", read)
			if want := (reference.TierRow{Slot: 1, Depth: cells{7, held, held, held}}); !slices.Contains(got[0].Tiers, want) || calls != 3 {
				t.Errorf("%s stalls: %v in %d RPCs, want %v in 3", stalled, got[0].Tiers, calls, want)
			}
			time.Sleep(2 * time.Second)
			return r
		})
	}
}

func TestOnlyDeepMatchesGetTheWholePrompt(t *testing.T) {
	t.Run("lone", func(t *testing.T) { testHeads(t, 0, headHashes) })
	t.Run("busy", func(t *testing.T) { testHeads(t, 1, minHeadHashes) })
}

func TestHeadFollowsTheDepthOfMatches(t *testing.T) {
	var h headSizes
	q := &indexer.Query{Locals: make([]uint64, 3*headHashes)}
	for _, depth := range []uint32{32, 700, 5000, 200} {
		missed := 0
		for i := range 2000 {
			deep := depth >= h.choose(q, true)
			if h.note(q.Partition, deep); deep && i >= 1000 {
				missed++
			}
		}
		head := h.choose(q, true)
		if head < minHeadHashes || head > min(max(depth*9/8, minHeadHashes), headHashes) || depth < headHashes && missed > 150 {
			t.Errorf("matches of %d blocks: a head of %d hashes, and %d of 1000 calls needed a second", depth, head, missed)
		}
	}
}

// testHeads checks the head length while the given number of other remote reads are in progress.
func testHeads(t *testing.T, others int32, head int) {
	testCalls(t, others, head, 5*headHashes, [2]uint64{1, 2})
}

func TestLastOwnerGetsAPromptOfModerateLengthAtOnce(t *testing.T) {
	testCalls(t, 0, headHashes, 2*headHashes, [2]uint64{1, 1})
}

// testCalls counts the RPCs for a match that ends before the head does, and for one that ends after it.
func testCalls(t *testing.T, others int32, head, hashes int, want [2]uint64) {
	inBubble(t, func(t *testing.T) *rig {
		r, _ := striped(t)
		long := make([]uint64, hashes)
		for i := range long {
			long[i] = uint64(i + 1)
		}
		for run, depth := range []int{head - 1, head + 5} {
			var b indexer.FrameBuilder
			long[0] = uint64(run)
			b.Reset(indexer.Header{Group: 1, Slot: 1})
			locals, engines := b.Store(indexer.Device, indexer.Run(100+run), 0, indexer.Parent{}, depth)
			copy(locals, long)
			copy(engines, long)
			for _, name := range []string{"c", "d"} {
				w := r.nodes[name].index.NewWriter()
				if err := w.Write(b.Frame()); err != nil {
					t.Fatal(err)
				}
				w.Close()
			}
			s := r.nodes["a"].s
			x, before := s.NewSearcher(), s.Stats().Calls
			waits := 0
			s.remoteReads.Store(others)
			x.OnWait(func() { waits++ })
			x.Begin(t.Context())
			got := x.rows(indexer.Read{Query: indexer.Query{Group: 1, Locals: long}})
			x.Close()
			if waits != 1 {
				t.Errorf("depth %d: %d waits announced, want 1", depth, waits)
			}
			if calls := s.Stats().Calls - before; !slices.Equal(got.Rows, []reference.Row{{Slot: 1, Depth: uint32(depth)}}) || calls != want[run] {
				t.Errorf("depth %d: %v in %d calls", depth, got.Rows, calls)
			}
		}
		return r
	})
}
