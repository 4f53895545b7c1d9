package translate

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/indexer/tree"
)

// hybridEngine counts copies by path, cache group and tier. Group 0 has full attention.
type hybridEngine struct {
	groups   []Group
	pathOnly bool
	copies   map[hybridCopy]int
}

type hybridCopy struct {
	path  string
	group uint16
	tier  indexer.Tier
}

// blocksOf names the blocks that a group has for a path. A piece has the path of its block and its offset
// in twelfths. Sibling blocks share the pieces of their first half.
func blocksOf(g Group, path string) (names []string) {
	for i := range path {
		for offset := int(g.Split) - 1; offset > 0; offset-- {
			twelfths := offset * 12 / int(g.Split)
			names = append(names, fmt.Sprint(path[:i+1-twelfths/6], "-", twelfths, "@", i))
		}
		if (i+1)%max(1, int(g.Span)) == 0 {
			names = append(names, path[:i+1])
		}
	}
	return names
}

// hit searches from the end of the path, as vLLM does.
func (e *hybridEngine) hit(path string, from int, tier indexer.Tier) int {
	holds := func(group uint16, from, to int) bool {
		for i := from; i < to; i++ {
			if e.copies[hybridCopy{path[:i+1], group, tier}] == 0 {
				return false
			}
		}
		return true
	}
	for n := len(path); n > from; n-- {
		lacksWindow := func(g Group) bool {
			names := blocksOf(g, path[:n])
			return n%max(1, int(g.Span)) != 0 || slices.ContainsFunc(names[max(0, len(names)-int(g.Window)):], func(name string) bool {
				return e.copies[hybridCopy{name, g.ID, tier}] == 0
			})
		}
		if (e.pathOnly || holds(0, from, n)) && !slices.ContainsFunc(e.groups, lacksWindow) {
			return n
		}
	}
	return from
}

func pathColumns(path string) (engines, locals []uint64) {
	for i := range path {
		engines, locals = append(engines, xxh3.HashString(path[:i+1])), append(locals, uint64(path[i]))
	}
	return engines, locals
}

// moveSlot rebuilds slot 0 in another index from its encoded dump, as a resync or a snapshot load does. It
// returns the new index's dumps for Inherit.
func moveSlot(t *testing.T, from, to indexer.Index, seq uint64) (parts []Inherited) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dump := func(x indexer.Index, p indexer.PartitionID) []indexer.Extent {
		e := wire.NewEncoder(nil, p)
		must(x.Dump(t.Context(), 0, p, 0, func(s indexer.Extent) error { e.Add(&s); return nil }))
		replicas, err := wire.DecodeReplicas(e.Open(0, seq))
		must(err)
		return replicas[0].Extents
	}
	w := to.NewWriter()
	defer w.Close()
	for p := range indexer.PartitionID(2) {
		must(wire.Rebuild(new(indexer.FrameBuilder), indexer.Header{Partition: p, Sequence: seq}, dump(from, p), 256,
			func(_, _ bool, f indexer.Frame) error { return w.Write(f) }))
		must(w.Flush(t.Context()))
		parts = append(parts, Inherited{Partition: p, Cursor: seq, Extents: dump(to, p)})
	}
	return parts
}

// TestCountsAndCheckpoints runs random stores, removals, clears and failovers for full-attention, hybrid and
// window-only models, also with groups of other block sizes. Scores must be exact if blocks are removed in the engines' order, and never too high
// with holes and shedding. The index must accept every frame and be empty at the end.
func TestCountsAndCheckpoints(t *testing.T) {
	for seed := range uint64(120) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 1))
			e := &hybridEngine{copies: map[hybridCopy]int{}, pathOnly: seed%3 == 2 && seed < 90}
			if seed%3 > 0 {
				e.groups = []Group{{ID: 1, Window: 1}, {ID: 2, Window: 3}}
				if seed%7 < 2 {
					e.groups[1].Window = WholePrefix
				}
			}
			if seed >= 90 { // other block sizes
				e.groups = [][]Group{
					{{ID: 1, Window: 5, Split: 3}},
					{{ID: 1, Window: 2, Split: 4}, {ID: 2, Window: 4, Split: 2}},
					{{ID: 1, Window: 2, Span: 2}},
					{{ID: 1, Window: WholePrefix, Span: 3}},
					{{ID: 1, Window: WholePrefix, Split: 2}, {ID: 2, Window: 1, Span: 2}},
				}[seed/2%5]
			}
			exact := seed%2 == 0
			// A piece that only a sibling or an earlier store has announced is not placed.
			whole := exact && seed >= 90
			openIndex := func() indexer.Index {
				fault := func(_ indexer.Header, err error) { t.Error(err) }
				if seed%5 > 0 {
					return reference.New(reference.Config{OnFault: fault})
				}
				x, err := tree.Open(tree.Config{Lanes: 1, OnFault: fault})
				if err != nil {
					t.Fatal(err)
				}
				return x
			}
			index := openIndex()
			writer, reader := index.NewWriter(), index.NewReader()
			defer func() { reader.Close(); writer.Close(); index.Close() }()
			cfg := Config{PersistCounts: true, TrustDevice: true, Partition: func(first uint64) indexer.PartitionID { return indexer.PartitionID(first % 2) }}
			tr := New(cfg)
			randomPath := func(n int) (path string) {
				for range n {
					path += string("aab"[rng.IntN(3)])
				}
				return path
			}
			store := func(tier indexer.Tier) {
				path := randomPath(1 + rng.IntN(6))
				engines, locals := pathColumns(path)
				s := Store{Tier: tier, Engines: engines, Content: blockhash.Content{Locals: locals}, Count: CountAlways}
				tr.Store(s)
				for i := range path {
					e.copies[hybridCopy{path[:i+1], 0, tier}]++
				}
				for _, g := range e.groups {
					names := blocksOf(g, path)
					from := rng.IntN(max(1, len(names)))
					if whole {
						from -= from % max(1, int(g.Split))
					}
					var hashes []uint64
					for _, name := range names[from:] {
						hashes = append(hashes, xxh3.HashString(name))
						e.copies[hybridCopy{name, g.ID, tier}]++
					}
					tr.StoreGroup(g.ID, tier, hashes, CountAlways)
					tr.PlacePieces(g.ID, 0, hashes)
				}
			}
			remove := func() {
				all := slices.SortedFunc(maps.Keys(e.copies), func(a, b hybridCopy) int { return strings.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
				for i := 0; i < 12 && len(all) > 0; i++ {
					c := all[rng.IntN(len(all))]
					needed := c.group == 0 && e.copies[c] == 1 && slices.ContainsFunc(all, func(o hybridCopy) bool {
						sharedPiece := strings.HasPrefix(o.path, c.path[:len(c.path)-1]+"-") && strings.HasSuffix(o.path, fmt.Sprint("@", len(c.path)-1))
						return o != c && o.tier == c.tier && (strings.HasPrefix(o.path, c.path) || sharedPiece)
					})
					if e.copies[c] == 0 || exact && needed || e.pathOnly && c.group == 0 {
						continue
					}
					if e.copies[c]--; e.copies[c] == 0 {
						delete(e.copies, c)
					}
					if h := []uint64{xxh3.HashString(c.path)}; c.group == 0 {
						tr.Remove(c.tier, h)
					} else {
						tr.RemoveGroup(c.group, c.tier, h)
					}
				}
			}
			clearTier := func(tier indexer.Tier) {
				tr.Clear(tier)
				maps.DeleteFunc(e.copies, func(c hybridCopy, _ int) bool { return tier.Mask().Has(c.tier) })
			}
			const batches = 40
			for seq := uint64(1); seq <= batches; seq++ {
				tr.Begin(seq)
				if e.groups != nil {
					tr.SetHybrid(e.pathOnly)
					for _, g := range e.groups {
						tr.AddGroup(g)
					}
				}
				for range 1 + rng.IntN(3) {
					switch n := rng.IntN(40); {
					case n < 10:
						store(indexer.Device)
					case n < 14 && !e.pathOnly:
						store(indexer.Host)
					case n == 14:
						clearTier([]indexer.Tier{indexer.Device, indexer.Host, indexer.AllTiers}[rng.IntN(3)])
					case n == 15 && !exact:
						tr.Shed(0.3, nil)
					default:
						remove()
					}
				}
				if seq == batches {
					clearTier(indexer.Device)
					clearTier(indexer.Host)
				}
				if err := errors.Join(tr.End(writer.Write), writer.Flush(t.Context())); err != nil {
					t.Fatal(err)
				}
				for range 8 {
					path := randomPath(6)
					_, locals := pathColumns(path)
					q := indexer.Query{Partition: cfg.Partition(locals[0]), Locals: locals}
					if e.groups != nil {
						q.Anchor = indexer.HybridAnchor
					}
					states := reader.Explain(q, 0, nil)
					for i := range states {
						if e.groups == nil { // every block is a checkpoint
							states[i].Tiers |= indexer.DeviceCheckpoint.Mask() | indexer.HostCheckpoint.Mask()
						}
					}
					got, device := indexer.Resumable(states), e.hit(path, 0, indexer.Device)
					host := e.hit(path, int(got.Device), indexer.Host)
					if int(got.Device) > device || int(got.Length) > host || exact && (int(got.Device) < device || int(got.Length) < host) {
						t.Fatalf("batch %d, %s: %+v, want device %d and host %d", seq, path, got, device, host)
					}
				}
				if rng.IntN(5) > 0 {
					continue
				}
				moved := openIndex()
				parts := moveSlot(t, index, moved, seq)
				reader.Close()
				writer.Close()
				index.Close()
				index, writer, reader = moved, moved.NewWriter(), moved.NewReader()
				tr = New(cfg)
				if _, _, err := tr.Inherit(parts); err != nil {
					t.Fatal(err)
				}
				if exact { // the partitions have already applied this batch
					tr.Begin(seq)
					if err := tr.End(func(indexer.Frame) error { return errors.New("the heir wrote it again") }); err != nil {
						t.Fatal(err)
					}
				}
			}
			if held, s := index.Stats().Held, tr.Stats(); held != [indexer.NumTiers]uint64{} || s.Runs > 0 || tr.hybrid.bytes()+tr.persisted.bytes() > 0 {
				t.Errorf("left after the last clear: %v in the index, %d runs, %d bytes of nodes, %d of records", held, s.Runs, tr.hybrid.bytes(), tr.persisted.bytes())
			}
		})
	}
}
