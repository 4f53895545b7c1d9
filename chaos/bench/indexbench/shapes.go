package indexbench

import (
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
)

func holesRow() Row {
	return Row{
		Name: "holes", Title: "fragmented: 2 % interior holes, chains of 78 blocks with 64 holders, asked cold", run: runHoles,
		Measures: []report.Measure{
			{Key: "p99.ratio", Title: "query p99, with holes over whole", Unit: "x", AtLeast: 3, Aim: 2, Prototype: "1.6-6.5"},
			{Key: "p50.ratio", Title: "query p50, with holes over whole", Unit: "x"},
			{Key: "whole.p50", Title: "whole p50", Unit: "ns"},
			{Key: "whole.p99", Title: "whole p99", Unit: "ns"},
			{Key: "holes.p50", Title: "with holes p50", Unit: "ns"},
			{Key: "holes.p99", Title: "with holes p99", Unit: "ns"},
			{Key: "build", Title: "blocks stored and dropped per CPU-second, with holes", Unit: "M/s", HigherIsBetter: true, Scale: 1e6, Prototype: "29-32"},
			{Key: "live.whole", Title: "live bytes per held block, whole", Unit: "B"},
			{Key: "live.holes", Title: "live bytes per held block, with holes", Unit: "B"},
		},
	}
}

const (
	holesBlocks  = 78
	holesHolders = 64
)

// runHoles builds the same chains in two trees, one intact and one with holes. It queries the chains
// in random order, alternating between the trees.
func runHoles(b *bencher) {
	const extent = 100 // queries in a row of one tree
	chains, rnd := b.choose(3000, 300), rand.New(rand.NewPCG(42, 78))
	whole, holed := newHolesTree(chains, rnd, 0), newHolesTree(chains, rnd, 2)
	b.set("build", holed.rate)
	b.inputs("%d chains of %d blocks, %d holders, %d holes; random order", chains, holesBlocks, holesHolders, holed.holes)
	b.profiled(func() {
		for range 8 {
			for part := range slices.Chunk(rnd.Perm(chains), extent) {
				whole.check(part)
				holed.check(part)
			}
		}
	})
	for key, t := range map[string]*holesTree{"whole": whole, "holes": holed} {
		b.set("live."+key, t.lane.liveBytes()/float64(t.lane.held()))
		b.latencies(key, t.samples)
		t.reader.Close()
		t.lane.end()
	}
	b.ratios("", "holes", "whole")
}

type holesTree struct {
	querier
	lane   *laneUnderTest
	locals [][]uint64             // by chain
	depth  [][holesHolders]uint32 // expected score of each holder
	holes  int
	rate   float64 // blocks stored and dropped per CPU-second
}

// newHolesTree drops a percentage of the chains' interior blocks.
func newHolesTree(chains int, rnd *rand.Rand, percent int) *holesTree {
	t := &holesTree{lane: openLane(), depth: make([][holesHolders]uint32, chains)}
	t.reader = t.lane.NewReader()
	cpu := cpuOf(func() {
		for c := range chains {
			locals, engines := chainHashes(1, c, holesBlocks)
			t.locals = append(t.locals, locals)
			for h := range holesHolders {
				run := t.lane.storeRun(h, locals, engines)
				t.depth[c][h] = holesBlocks
				for i := 1; i < holesBlocks-1 && percent > 0; i++ {
					if rnd.IntN(100) < percent {
						t.lane.frame.Drop(indexer.Device, indexer.MakeRange(run, i, 1))
						t.depth[c][h] = min(t.depth[c][h], uint32(i))
						t.holes++
					}
				}
				if t.lane.frame.NumOps() > 0 {
					t.lane.Apply(t.lane.frame.Frame())
				}
			}
		}
	})
	t.rate = float64(chains*holesHolders*holesBlocks+t.holes) / cpu
	return t
}

func (t *holesTree) check(chains []int) {
	for _, c := range chains {
		rows := t.match(t.locals[c])
		if len(rows) != holesHolders || slices.ContainsFunc(rows, func(r reference.Row) bool { return r.Depth != t.depth[c][r.Slot] }) {
			wrong("chain %d scores %v, expected %v", c, rows, t.depth[c])
		}
	}
}

func shallowRow() Row {
	return Row{
		Name: "shallow", Title: "shallow queries, without and with garbage of dropped chains", run: runShallow,
		Measures: []report.Measure{
			{Key: "p99.ratio", Title: "query p99, with garbage over without", Unit: "x"},
			{Key: "p50.ratio", Title: "query p50, with garbage over without", Unit: "x"},
			{Key: "clean.p50", Title: "without p50", Unit: "ns"},
			{Key: "clean.p99", Title: "without p99", Unit: "ns"},
			{Key: "garbage.p50", Title: "with p50", Unit: "ns"},
			{Key: "garbage.p99", Title: "with p99", Unit: "ns"},
			{Key: "stored", Title: "positions with storage after the churn, over those held", Unit: "x"},
		},
	}
}

// runShallow queries prompts that leave a shared prefix after one to three blocks. It measures before
// and after storing and dropping many other chains below the same prefixes. Dropped chains must
// neither match nor slow queries down.
func runShallow(b *bencher) {
	const prefixes, prefix, holders = 512, 4, 16
	churned := b.choose(200_000, 20_000) // chains, and queries
	lane, rnd := openLane(), rand.New(rand.NewPCG(42, 3))
	locals := make([][]uint64, prefixes)
	for p := range prefixes {
		l, e := chainHashes(3, p, prefix)
		locals[p] = l
		for h := range holders {
			lane.storeRun(h, l, e)
		}
	}
	a, query := querier{reader: lane.NewReader()}, make([]uint64, 32)
	sample := func(key string) {
		for range churned {
			p, depth := rnd.IntN(prefixes), 1+rnd.IntN(prefix-1)
			for n := copy(query, locals[p][:depth]); n < len(query); n++ {
				query[n] = rnd.Uint64()
			}
			a.expect(query, holders, depth)
		}
		b.latencies(key, a.take())
	}
	b.profiled(func() {
		sample("clean")
		// Otherwise empty slots store chains below every position of the prefixes, and drop them again.
		for c := range churned {
			above := locals[rnd.IntN(prefixes)][:1+rnd.IntN(prefix)]
			l, e := chainHashes(4, c, 16)
			run := lane.storeRun(holders+c%64, slices.Concat(above, l), slices.Concat(above, e))
			lane.frame.Drop(indexer.Device, indexer.MakeRange(run, 0, len(above)+len(l)))
			lane.Apply(lane.frame.Frame())
		}
		s := lane.Stats()
		b.set("stored", float64(s.Stored)/float64(s.Distinct))
		sample("garbage")
	})
	b.inputs("%d prefixes of %d blocks with %d holders, queries leave them after 1 to %d blocks; garbage: %d chains of 16 blocks stored below and dropped", prefixes, prefix, holders, prefix-1, churned)
	b.ratios("", "garbage", "clean")
	a.reader.Close()
	lane.end()
}

func wideRow() Row {
	r := Row{Name: "wide", Title: "wide: 1,024 and 8,192 slots, chains of 78 blocks with few to all holders", run: runWide}
	for _, slots := range wideSlots {
		for _, holders := range wideHolders[slots] {
			key := wideKey(slots, holders)
			r.Measures = append(r.Measures,
				report.Measure{Key: key + ".p50", Title: fmt.Sprintf("%d slots, %d holders: query p50", slots, holders), Unit: "ns", Prototype: widePrototype(slots, holders, 0)},
				report.Measure{Key: key + ".p99", Title: fmt.Sprintf("%d slots, %d holders: query p99", slots, holders), Unit: "ns", Prototype: widePrototype(slots, holders, 1)})
		}
		r.Measures = append(r.Measures, report.Measure{Key: fmt.Sprintf("w%d.store", slots), Title: fmt.Sprintf("%d slots: CPU of a 78-block duplicate store", slots), Unit: "ns", Prototype: "1000-1200"})
	}
	return r
}

var (
	wideSlots   = []int{1024, 8192}
	wideHolders = map[int][]int{1024: {1, 64, 1024}, 8192: {1, 64, 512, 8192}}
)

func wideKey(slots, holders int) string { return fmt.Sprintf("w%d.h%d", slots, holders) }

func widePrototype(slots, holders, percentile int) string {
	if slots != 8192 {
		return ""
	}
	return map[int][2]string{1: {"312", "800"}, 64: {"1006", "1900"}, 512: {"1334", "11000"}, 8192: {"8019", "19000"}}[holders][percentile]
}

// runWide builds a tree for each slot count. Each family of chains has its own number of holders,
// spread over all slots.
func runWide(b *bencher) {
	blocks := b.choose(4<<20, 1<<19) / holesBlocks // (holder, chain) pairs for each family, about
	b.inputs("families of up to %d chains with so many holders, spread over the slots; random order", min(blocks/64, 512))
	rnd := rand.New(rand.NewPCG(42, 8192))
	b.profiled(func() {
		for _, slots := range wideSlots {
			wideTree(b, rnd, slots, blocks)
		}
	})
}

func wideTree(b *bencher, rnd *rand.Rand, slots, pairs int) {
	lane, families := openLane(), wideHolders[slots]
	locals, stores := make([][][]uint64, len(families)), 0
	cpu := cpuOf(func() {
		for f, holders := range families {
			for c := range min(max(pairs/holders, 8), 512) {
				l, e := chainHashes(uint64(16+f), c, holesBlocks)
				locals[f] = append(locals[f], l)
				first := rnd.IntN(slots)
				for h := range holders {
					lane.storeRun((first+h*(slots/holders))%slots, l, e)
				}
				stores += holders
			}
		}
	})
	b.set(fmt.Sprintf("w%d.store", slots), 1e9*cpu/float64(stores))
	a := querier{reader: lane.NewReader()}
	for f, holders := range families {
		for len(a.samples) < max(4096, 64*1024/holders) {
			for _, c := range rnd.Perm(len(locals[f])) {
				a.expect(locals[f][c], holders, holesBlocks)
			}
		}
		b.latencies(wideKey(slots, holders), a.take())
	}
	a.reader.Close()
	lane.end()
}
