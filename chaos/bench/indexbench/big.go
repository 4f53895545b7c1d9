package indexbench

import (
	"context"
	"runtime/debug"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/meter"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/indexer"
)

func bigRow() Row {
	return Row{
		Name: "big", Title: "a tree of 50 million held blocks: clear of a slot, share of the collector", run: runBig,
		Measures: []report.Measure{
			{Key: "clear.long", Title: "clear of 100 k blocks, runs of 128", Unit: "ms", AtLeast: 1, Aim: 0.3, Prototype: "0.25-0.47"},
			{Key: "clear.ones", Title: "clear of 100 k blocks, runs of one block", Unit: "ms", AtLeast: 10, Aim: 3},
			{Key: "clear.chains", Title: "clear of 100 k blocks, each a chain by itself", Unit: "ms"},
			{Key: "clear.long.max", Title: "runs of 128, slowest slot", Unit: "ms"},
			{Key: "clear.ones.max", Title: "runs of one block, slowest slot", Unit: "ms"},
			{Key: "clear.chains.max", Title: "chains of one block, slowest slot", Unit: "ms"},
			{Key: "gc", Title: "collector's share of CPU, full load, 100 MB of other garbage a CPU-second", Unit: "%", AtLeast: 1, Aim: 0.3, Prototype: "0.7-2"},
			{Key: "gc.100", Title: "the same with GOGC=100, the runtime's default", Unit: "%"},
			{Key: "gc.none", Title: "the same without other garbage", Unit: "%"},
			{Key: "gc.much", Title: "the same with 800 MB a CPU-second", Unit: "%"},
			{Key: "heap", Title: "live Go heap at 50 M held", Unit: "MiB", Scale: 1 << 20},
			{Key: "gc.cycle", Title: "CPU of one full cycle", Unit: "ms", Prototype: "0.7-2.0"},
			{Key: "live", Title: "live bytes per held block, all parts", Unit: "B"},
			{Key: "build", Title: "blocks stored per CPU-second while building, translator and tree", Unit: "M/s", HigherIsBetter: true, Scale: 1e6},
		},
	}
}

const (
	nodeGC    = 400     // the command's default for GOGC
	bigBlocks = 100_000 // of one slot
	bigChain  = 128
	bigChains = (bigBlocks + bigChain - 1) / bigChain
)

// bigTree has slots of bigBlocks blocks each, in chains of bigChain blocks. Each pair of adjacent
// slots holds the same blocks.
type bigTree struct {
	arm   *indexArm
	slots int
}

// bigStart is the first slot that clears uses. It is above the slots of all translators.
const bigStart = 1 << 12

// bigChainBuffer holds the hashes of one chain.
type bigChainBuffer struct{ locals, engines [bigChain]uint64 }

// of returns the hashes of chain c of a slot, valid until the next call.
func (b *bigChainBuffer) of(slot, c int) (locals, engines []uint64) {
	n := min(bigChain, bigBlocks-c*bigChain)
	writeChain(uint64(256+slot/2), c, b.locals[:n], b.engines[:n])
	return b.locals[:n], b.engines[:n]
}

func runBig(b *bencher) {
	before := meter.TakeMemory()
	slots := b.choose(500, 20)
	t := &bigTree{newIndexArm(slots), slots}
	var buf bigChainBuffer
	b.set("build", float64(slots*bigBlocks)/cpuOf(func() {
		for s := range slots {
			for c := range bigChains {
				l, e := buf.of(s, c)
				t.arm.store(uint32(s), false, 0, l, e)
			}
			bench.Check(b.Err())
		}
	}))
	held, distinct := t.arm.counts()
	if held != uint64(slots*bigBlocks) || distinct != held/2 {
		wrong("%d held, %d distinct", held, distinct)
	}
	grown := before.Growth()
	b.inputs("%d slots x %d blocks = %.1f M held, %.1f M distinct; the cleared slots hold like the others, two by two", slots, bigBlocks, float64(held)/1e6, float64(held)/2e6)
	b.set("live", livePerBlock(t.arm, grown))
	b.set("heap", grown.Heap)
	cycle := meter.GCCycle()
	b.set("gc.cycle", cycle.Seconds()*1e3)
	t.clears(b)
	for _, load := range []struct {
		key     string
		garbage int // bytes for each CPU second
		percent int // GOGC
	}{{"gc", 100e6, nodeGC}, {"gc.100", 100e6, 100}, {"gc.none", 0, nodeGC}, {"gc.much", 800e6, nodeGC}} {
		old := debug.SetGCPercent(load.percent)
		b.set(load.key, 100*t.collections(b, load.garbage)*cycle.Seconds())
		debug.SetGCPercent(old)
	}
	t.arm.close()
}

// clears measures clearing whole slots. It builds their frames itself, because a translator extends
// runs and so would not produce one-block runs.
func (t *bigTree) clears(b *bencher) {
	rounds := b.choose(6, 2)
	for _, shape := range []struct {
		key   string
		size  int  // blocks of a run
		apart bool // no run has a parent
	}{{"clear.long", bigChain, false}, {"clear.ones", 1, false}, {"clear.chains", 1, true}} {
		var took []float64
		for range rounds {
			for s := range 2 {
				t.populate(bigStart+s, shape.size, shape.apart)
			}
			for s := range 2 {
				cpu := meter.ThreadCPUOf(func() { t.arm.lane.clearSlot(bigStart+s, t.arm.lane.Apply) })
				took = append(took, cpu.Seconds()*1e3)
			}
		}
		b.set(shape.key, report.Median(took))
		b.set(shape.key+".max", slices.Max(took))
	}
	if held, _ := t.arm.counts(); held != uint64(t.slots*bigBlocks) {
		wrong("%d held after clears", held)
	}
}

// populate stores a cleared slot's blocks in runs of size blocks. Each run is a child of the previous one,
// unless apart is set.
func (t *bigTree) populate(slot, size int, apart bool) {
	var buf bigChainBuffer
	lane := t.arm.lane
	clear(lane.runs)
	for c := range bigChains {
		locals, engines := buf.of(slot, c)
		part, parent := partitionOf(locals[0]), indexer.Parent{}
		lane.beginFrame(slot, part)
		for i := 0; i < len(locals); i += size {
			n := min(size, len(locals)-i)
			if run := lane.addRun(slot, part, parent, locals[i:i+n], engines[i:]); !apart {
				parent = indexer.Parent{Kind: indexer.ParentName, Run: run, Pos: uint32(n - 1)}
			}
		}
		lane.Apply(lane.frame.Frame())
	}
}

// collections keeps the tree under full load while another goroutine allocates garbage bytes per
// CPU-second. It returns the garbage collections per CPU-second.
func (t *bigTree) collections(b *bencher, garbage int) float64 {
	stopGarbage := b.Background(func(s *bench.Scenario) { makeGarbage(s, garbage) })
	stopQueries := b.Background(t.queryLoop)
	total := time.Duration(b.choose(2000, 200)) * time.Millisecond
	cpu, gc := meter.ProcessCPU(), meter.GCCycles()
	var buf bigChainBuffer
	for s := 0; meter.ProcessCPU()-cpu < total; s = (s + 1) % t.slots {
		for c := range bigChains {
			locals, engines := buf.of(s, c)
			t.arm.remove(uint32(s), engines)
			t.arm.store(uint32(s), false, 0, locals, engines)
		}
	}
	stopGarbage()
	stopQueries()
	return float64(meter.GCCycles()-gc) / (meter.ProcessCPU() - cpu).Seconds()
}

func (t *bigTree) queryLoop(s *bench.Scenario) {
	reader := t.arm.lane.NewReader()
	defer reader.Close()
	var scores lookup
	var buf bigChainBuffer
	for i := 0; s.Err() == nil; i++ {
		locals, _ := buf.of(i%t.slots, i%700)
		scores.match(reader, queryOf(locals))
	}
}

// makeGarbage allocates rate bytes per CPU-second of the process, in pieces the size of a request.
func makeGarbage(ctx context.Context, rate int) {
	const piece = 4096
	var kept [256][]byte // stands for requests in flight
	for from, made := meter.ProcessCPU(), 0; ctx.Err() == nil; time.Sleep(time.Millisecond) {
		for due := int((meter.ProcessCPU() - from).Seconds() * float64(rate)); made < due; made += piece {
			kept[made/piece%len(kept)] = make([]byte, piece)
		}
	}
}
