package translate

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// oracleRun applies random events to a translator and a treeOracle. Hashes are the numbers from 1 on.
type oracleRun struct {
	treeOracle
	rng     *rand.Rand
	parents []uint64 // by hash; 0 = the root
}

func (r *oracleRun) randomPath() (path []uint64) {
	for h := 1 + r.rng.Uint64N(uint64(len(r.parents)-1)); h != 0; h = r.parents[h] {
		path = append(path, h)
	}
	slices.Reverse(path)
	return path[r.rng.IntN(2)*r.rng.IntN(len(path)):]
}

// follow gives the oracle the translator's blocks. Unmapped hashes lose their counts in the tiers of forget.
func (r *oracleRun) follow(forget indexer.TierMask) {
	for h := uint64(1); h < uint64(len(r.parents)); h++ {
		n := r.node(h)
		tiers := r.tr.tiersOf(h) & residentTiers
		if tiers != 0 && n.tiers == 0 {
			r.link(r.parents[h] == 0, r.parents[h], []uint64{h})
		}
		if tiers == 0 && n.tiers != 0 {
			n.forget(forget)
		}
		n.tiers = tiers
	}
}

func (r *oracleRun) event() {
	path := r.randomPath()
	tier := indexer.Tier(r.rng.IntN(4) / 3)
	g := r.rng.IntN(len(r.groups))
	switch n := r.rng.IntN(100); {
	case n < 30:
		parent := r.parents[path[0]]
		r.tr.Store(Store{Tier: tier, HasParent: parent != 0, Parent: parent, Engines: path, Content: blockhash.Content{Locals: path}})
	case n < 60:
		r.tr.StoreGroup(r.groups[g].ID, tier, path, CountAlways)
		for _, h := range path {
			r.node(h).edit(g, tier).count++
		}
	case n < 85:
		r.tr.RemoveGroup(r.groups[g].ID, tier, path)
		for _, h := range path {
			s := r.node(h).edit(g, tier)
			s.count = max(s.count, 1) - 1
		}
	case n < 97:
		r.rng.Shuffle(r.rng.IntN(len(path)), func(i, j int) { path[i], path[j] = path[j], path[i] })
		r.tr.Remove(tier, path)
	case n < 99:
		r.tr.Shed(0.7, nil)
		r.follow(residentTiers)
	default:
		r.tr.Clear(tier)
		for _, n := range r.nodes {
			n.forget(tier.Mask())
		}
	}
	r.follow(0)
}

func (r *oracleRun) compare(t *testing.T) (checkpoints int) {
	y := r.tr.hybrid
	records := 0
	for h, n := range r.nodes {
		want := r.tiersOf(n)
		if got := r.tr.tiersOf(h); got != want {
			t.Fatalf("batch %d: hash %d has tiers %04b, want %04b", r.tr.seq, h, got, want)
		}
		if want != n.tiers {
			checkpoints++
		}
		for i, got := range y.states(nil, y.list(y.node(h))) {
			if want := n.state(column(i).group(), column(i).tier()); got != want {
				t.Fatalf("batch %d: hash %d has %+v in column %d, want %+v", r.tr.seq, h, got, i, want)
			}
			if got.count > 0 && want != 0 {
				records++
			}
		}
	}
	l := r.tr.persisted
	detached := 0
	for h, list := range l.records {
		detached += len(list)
		n := r.node(h)
		counts := 0
		for g := range r.groups {
			counts += int(min(1, n.state(g, indexer.Device).count) + min(1, n.state(g, indexer.Host).count))
		}
		if n.tiers != 0 || len(list) > counts {
			t.Fatalf("batch %d: hash %d has %d detached records, tiers %04b and %d counts", r.tr.seq, h, len(list), n.tiers, counts)
		}
	}
	if l.count != records+detached || l.attached != records {
		t.Fatalf("batch %d: %d records, of which %d are attached; want %d, and %d of unmapped hashes", r.tr.seq, l.count, l.attached, records, detached)
	}
	return checkpoints
}

// The events make holes, orphans and counts without blocks. The larger trees also make units and cells move.
func TestHybridStateEqualsATreeOfAllHashes(t *testing.T) {
	models := [][]Group{
		{{ID: 1, Window: 1}},
		{{ID: 1, Window: 6}, {ID: 2, Window: 1}},
		{{ID: 1, Window: WholePrefix}},
		{{ID: 1, Window: 2, Span: 2}},
		{{ID: 1, Window: WholePrefix, Span: 3}},
	}
	checkpoints := 0
	for seed := range 60 {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			r := &oracleRun{rng: rand.New(rand.NewPCG(uint64(seed), 1)), parents: []uint64{0}}
			r.treeOracle = treeOracle{tr: New(splitConfig), groups: models[seed%5], pathOnly: seed%3 == 2, nodes: map[uint64]*treeNode{}}
			size := uint64(60)
			if seed < 5 {
				size = 2500
			}
			for parent := range size {
				if r.rng.Uint64N(size) < 10 {
					parent = r.rng.Uint64N(parent + 1)
				}
				r.parents = append(r.parents, parent)
			}
			for seq := range uint64(60) {
				beginHybrid(r.tr, seq+1, r.pathOnly, r.groups)
				for range 1 + r.rng.IntN(4) {
					r.event()
				}
				r.refreshAll()
				endBatch(t, r.tr)
				checkpoints += r.compare(t)
			}
		})
	}
	if checkpoints == 0 {
		t.Error("the events made no checkpoint")
	}
}

func beginHybrid(tr *Translator, seq uint64, pathOnly bool, groups []Group) {
	tr.Begin(seq)
	tr.SetHybrid(pathOnly)
	for _, g := range groups {
		tr.AddGroup(g)
	}
}

func endBatch(t testing.TB, tr *Translator) {
	if err := tr.End(func(indexer.Frame) error { return nil }); err != nil {
		t.Fatal(err)
	}
}

func TestHybridSlotsAreCompact(t *testing.T) {
	const prompts, blocks = 100, 1000
	for _, c := range []struct {
		name     string
		window   uint32
		retained int // blocks at the end of each prompt
		maxBytes uint64
	}{{"Mamba", 1, 1, 25}, {"window", 64, 64, 26}, {"window that retains every block", 8, blocks, 44}} {
		t.Run(c.name, func(t *testing.T) {
			cfg := splitConfig
			cfg.Memory = NewMemory()
			tr := New(cfg)
			hashes := make([]uint64, blocks)
			for seq := range uint64(prompts) {
				for i := range hashes {
					hashes[i] = seq*blocks + uint64(i) + 1
				}
				beginHybrid(tr, seq+1, false, []Group{{ID: 1, Window: c.window}})
				tr.StoreGroup(1, indexer.Device, hashes[blocks-c.retained:], CountAlways)
				tr.Store(Store{Engines: hashes, Content: blockhash.Content{Locals: hashes}})
				endBatch(t, tr)
			}
			for _, when := range []string{"when full", "after dropping half"} {
				tr.Economize()
				if s := tr.Stats(); s.Bytes > c.maxBytes*s.Mapped || s.HeapBytes > s.Mapped {
					t.Errorf("%s, %d blocks take %d bytes, %d of them on the heap", when, s.Mapped, s.Bytes, s.HeapBytes)
				}
				tr.Begin(tr.seq + 1)
				tr.Shed(0.5, nil)
				endBatch(t, tr)
			}
			tr.Close()
			if left := cfg.Memory.Close(); left > 0 {
				t.Errorf("%d bytes are in use after Close", left)
			}
		})
	}
}

// A window that retains every block gets one record for each step of decoding.
func TestRecordsOfConsecutiveBatchesShareARun(t *testing.T) {
	tr := New(splitConfig)
	defer tr.Close()
	batch := func(events func()) (stores []indexer.Op) {
		beginHybrid(tr, tr.seq+1, false, []Group{{ID: 1, Window: 4}})
		events()
		err := tr.End(func(f indexer.Frame) error {
			var op indexer.Op
			for at := f.Next(0, &op); at != 0; at = f.Next(at, &op) {
				if op.Kind == indexer.OpStore && op.Locals[0] != op.Engines[0] {
					stores = append(stores, op)
				}
			}
			return f.Validate()
		})
		if err != nil {
			t.Fatal(err)
		}
		return stores
	}
	last := uint64(0)
	decode := func(wantStart uint32) {
		t.Helper()
		last++
		h := []uint64{last}
		stores := batch(func() {
			tr.Store(Store{HasParent: last > 1, Parent: last - 1, Engines: h, Content: blockhash.Content{Locals: h}})
			tr.StoreGroup(1, indexer.Device, h, CountAlways)
		})
		if len(stores) != 1 || stores[0].Start != wantStart {
			t.Fatalf("block %d has the records %+v, want one at position %d", last, stores, wantStart)
		}
	}
	for i := range uint32(maxRecordTail + 3) {
		decode(i % maxRecordTail)
	}
	batch(func() { tr.RemoveGroup(1, indexer.Device, []uint64{last - 1}) })
	decode(3)
	batch(func() { tr.RemoveGroup(1, indexer.Device, []uint64{last}) })
	decode(0) // a run continues only at a live position
	batch(func() { tr.Clear(indexer.AllTiers) })
	last = 0
	decode(0)
}

// A removal may move units while their blocks wait for the refresh.
func TestCheckpointsOfBlocksThatMoveWithinABatch(t *testing.T) {
	const evicted, kept = 4000, 40
	tr := New(splitConfig)
	defer tr.Close()
	hashes := make([]uint64, evicted+kept)
	for i := range hashes {
		hashes[i] = uint64(i) + 1
	}
	beginHybrid(tr, 1, false, []Group{{ID: 1, Window: 1}})
	for path := range slices.Chunk(hashes, evicted) {
		tr.Store(Store{Engines: path, Content: blockhash.Content{Locals: path}})
	}
	endBatch(t, tr)

	tr.Begin(2)
	tr.StoreGroup(1, indexer.Device, hashes[evicted:], CountAlways)
	before := tr.blocks.find(hashes[evicted])
	// The blocks that remain keep every chunk in use.
	tr.Remove(indexer.Device, slices.DeleteFunc(slices.Clone(hashes[:evicted]), func(h uint64) bool { return h%100 == 0 }))
	if tr.blocks.find(hashes[evicted]) == before {
		t.Fatal("the removal has moved no unit")
	}
	endBatch(t, tr)
	if got := tr.stats.Held[indexer.DeviceCheckpoint]; got != kept {
		t.Errorf("%d checkpoints, want %d", got, kept)
	}
}
