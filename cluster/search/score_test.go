package search

import (
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/shard"
)

// storeHybrid gives a slot of the striped rig a hybrid path in partition 0, with one device checkpoint. Its host memory
// has the same blocks, with a checkpoint at their end.
func (r *rig) storeHybrid(slot indexer.Slot, path []uint64, checkpoint int) {
	const run = 200
	var b indexer.FrameBuilder
	b.Reset(indexer.Header{Group: 1, Slot: slot})
	locals, engines := b.Store(indexer.Device, run, 0, indexer.Parent{Anchor: indexer.HybridAnchor}, len(path))
	copy(locals, path)
	copy(engines, path)
	b.Claim(indexer.DeviceCheckpoint, indexer.MakeRange(run, checkpoint-1, 1))
	b.Claim(indexer.Host, indexer.MakeRange(run, 0, len(path)))
	b.Claim(indexer.HostCheckpoint, indexer.MakeRange(run, len(path)-1, 1))
	for name, node := range r.nodes {
		if !r.state.View().Owned(0, name).Has(shard.Stripe(slot)) {
			continue
		}
		w := node.index.NewWriter()
		if err := w.Write(b.Frame()); err != nil {
			r.t.Fatal(err)
		}
		w.Close()
	}
}

// score runs reads on a node, and returns their results and the number of RPCs.
func (r *rig) score(node string, reads ...indexer.Read) (out []reference.Result, calls uint64) {
	s := r.nodes[node].s
	before := s.Stats().Calls
	x := s.NewSearcher()
	defer x.Close()
	x.Begin(r.t.Context())
	sets := make([]indexer.Sets, len(reads))
	x.ScoreSets(reads, sets)
	for i := range sets {
		out = append(out, reference.Expand(&sets[i]))
	}
	if c, err := x.Completeness(); c.Partial || c.Stale || err != nil || x.Pin() != r.index {
		r.t.Errorf("%s: %+v, %v; pin %d at index %d", node, c, err, x.Pin(), r.index)
	}
	if n := s.remoteReads.Load(); n != 0 {
		r.t.Errorf("%s: %d remote reads are left", node, n)
	}
	return out, s.Stats().Calls - before
}

func counting(n int) []uint64 {
	path := make([]uint64, n)
	for i := range path {
		path[i] = uint64(i + 1)
	}
	return path
}

func hybridRead(path []uint64) indexer.Read {
	return indexer.Read{Query: indexer.Query{Group: 1, Locals: path}, Traits: indexer.Traits{Hybrid: true}}
}

func TestHybridScoresTakeOneRPC(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r, _ := striped(t)
		read := hybridRead(counting(20))
		read.Details = indexer.AllDetails
		want := reference.Result{Details: indexer.AllDetails}
		for slot := range indexer.Slot(4) {
			device := uint32(slot) + 1
			held := device + 5
			r.storeHybrid(slot, read.Locals[:held], int(device))
			want.Rows = append(want.Rows, reference.Row{Slot: slot, Depth: device})
			want.Tiers = append(want.Tiers, reference.TierRow{Slot: slot, Depth: cells{device, held, held, held}})
			want.Own = append(want.Own, reference.TierRow{Slot: slot, Depth: cells{held, held}})
			want.Mixed = append(want.Mixed, reference.PrefixRow{Slot: slot, Prefix: indexer.Prefix{Length: held, Device: device, Host: 5}})
		}
		for name := range r.nodes {
			got, calls := r.score(name, read)
			if d := cmp.Diff(want, got[0], wireOptions); d != "" || calls != 1 {
				t.Errorf("%s: %d RPCs; (-want +got):\n%s", name, calls, d)
			}
			best := read
			best.Selection.TopK = 1
			if got, _ = r.score(name, best); !slices.Equal(got[0].Own, want.Own[3:]) || !slices.Equal(got[0].Rows, want.Rows[3:]) {
				t.Errorf("%s: the best is %+v", name, got[0])
			}
		}
		return r
	})
}

// The head of a long prompt ends between two checkpoints, so no score reaches its end.
func TestHeadIsContinuedBeyondAnEarlyCheckpoint(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r, _ := striped(t)
		read := hybridRead(counting(5 * headHashes))
		r.storeHybrid(3, read.Locals[:headHashes-1], 7)
		if _, calls := r.score("a", read); calls != 1 {
			t.Errorf("%d RPCs for a match that ends within the head", calls)
		}
		const held = headHashes + 100
		r.storeHybrid(1, read.Locals[:held], 7)
		got, calls := r.score("a", read)
		if want := (reference.TierRow{Slot: 1, Depth: cells{7, held, held, held}}); !slices.Contains(got[0].Tiers, want) || calls != 2 {
			t.Errorf("%v in %d RPCs, want %v in 2", got[0].Tiers, calls, want)
		}
		read.Selection.Slots = []indexer.Slot{3}
		if _, calls := r.score("a", read); calls != 1 {
			t.Errorf("%d RPCs, although the deep slot is no candidate", calls)
		}
		return r
	})
}

// A group with look-ahead hashes each prompt in two ways.
func TestReadsShareARound(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := newRig(t, func(c *Config) { c.Hedge = -1 }, []string{"a", "b", "c"}, []string{"b"}, []string{"c"})
		r.register("w")
		const delay = 10 * time.Millisecond
		var reads []indexer.Read
		for p, owner := range []string{"b", "c"} {
			n := r.pathIn(indexer.PartitionID(p), 0)
			r.store("w", n, 3+p)
			r.nodes[owner].index.hold.Store(int64(delay))
			reads = append(reads, indexer.Read{Query: r.pathQuery(n)}, indexer.Read{})
		}
		time.Sleep(2 * time.Second) // leases for this map
		start := time.Now()
		got, calls := r.score("a", reads...)
		if took := time.Since(start); took >= 2*delay || calls != 2 {
			t.Errorf("%d RPCs took %v of virtual time", calls, took)
		}
		for i, want := range [][]reference.Row{{{Depth: 3}}, nil, {{Depth: 4}}, nil} {
			if !slices.Equal(got[i].Rows, want) {
				t.Errorf("read %d: %v, want %v", i, got[i].Rows, want)
			}
		}
		return r
	})
}

// Slot i holds 2i+2 blocks. One pair of owners has slots 0 and 2, the other 1 and 3.
func TestOwnersApplyTheSelection(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r, n := striped(t)
		check := func(sel indexer.Selection, want ...indexer.Slot) {
			t.Helper()
			for name, node := range r.nodes {
				x := node.s.NewSearcher()
				x.Begin(t.Context())
				// ScoreSets would select once more, and so hide what the owners have sent.
				x.req.setScore(&indexer.Read{Query: r.pathQuery(n), Selection: sel})
				x.execute()
				scores := reference.Expand(&x.local.scores)
				var got []indexer.Slot
				for _, row := range scores.Rows {
					got = append(got, row.Slot)
				}
				if slices.Sort(got); !slices.Equal(got, want) {
					t.Errorf("%s, %+v: slots %v, want %v", name, sel, got, want)
				}
				x.Close()
			}
		}
		check(indexer.Selection{}, 0, 1, 2, 3)
		check(indexer.Selection{TopK: 1, Seed: 9}, 2, 3)
		check(indexer.Selection{Slots: []indexer.Slot{0, 3}}, 0, 3)
		check(indexer.Selection{TopK: 1, Except: []indexer.Slot{3}}, 1, 2)
		r.setOutOfSync(true, "2", n, "a", "b")
		check(indexer.Selection{TopK: 1}, 0, 3)
		return r
	})
}
