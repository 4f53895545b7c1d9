package indexbench

import (
	"fmt"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/meter"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/report"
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

func newBigTree(b *bencher, slots int) (*bigTree, error) {
	a, err := newIndexArm(slots)
	if err != nil {
		return nil, err
	}
	cpu := meter.ProcessCPU()
	var buf bigChainBuffer
	for s := range slots {
		for c := range (bigBlocks + bigChain - 1) / bigChain {
			l, e := buf.of(s, c)
			a.store(uint32(s), false, 0, l, e)
		}
		if b.ctx.Err() != nil {
			return nil, b.ctx.Err()
		}
	}
	b.set("build", float64(slots*bigBlocks)/(meter.ProcessCPU()-cpu).Seconds())
	if held, distinct := a.counts(); held != uint64(slots*bigBlocks) || distinct != held/2 {
		return nil, fmt.Errorf("%w: %d held, %d distinct", bench.ErrWrongAnswers, held, distinct)
	}
	return &bigTree{a, slots}, nil
}

func runBig(b *bencher) error {
	slots := b.choose(500, 20)
	before, err := meter.TakeMemory()
	if err != nil {
		return err
	}
	t, err := newBigTree(b, slots)
	if err != nil {
		return err
	}
	after, err := meter.TakeMemory()
	if err != nil {
		return err
	}
	held, _ := t.arm.counts()
	b.inputs("%d slots x %d blocks = %.1f M held, %.1f M distinct; the cleared slots hold like the others, two by two", slots, bigBlocks, float64(held)/1e6, float64(held)/2e6)
	b.set("live", float64(int64(t.arm.mappedBytes())+after.Heap-before.Heap)/float64(held))
	cycle := meter.GCCycle()
	b.set("gc.cycle", cycle.Seconds()*1e3)
	if err := t.clears(b); err != nil {
		return err
	}
	b.set("heap", float64(after.Heap-before.Heap))
	for _, load := range []struct {
		key     string
		garbage int // bytes for each CPU second
		percent int // GOGC
	}{{"gc", 100e6, nodeGC}, {"gc.100", 100e6, 100}, {"gc.none", 0, nodeGC}, {"gc.much", 800e6, nodeGC}} {
		old := debug.SetGCPercent(load.percent)
		share, err := t.collections(b, load.garbage)
		debug.SetGCPercent(old)
		if err != nil {
			return err
		}
		b.set(load.key, 100*share*cycle.Seconds())
	}
	return t.arm.close()
}

// clears measures clearing whole slots. It builds their frames itself, because a translator extends
// runs and so would not produce one-block runs.
func (t *bigTree) clears(b *bencher) error {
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
				cpu := meter.ThreadCPUOf(func() { t.clear(bigStart + s) })
				took = append(took, cpu.Seconds()*1e3)
			}
		}
		b.set(shape.key, report.NewSpread(took).Median)
		b.set(shape.key+".max", slices.Max(took))
	}
	if held, _ := t.arm.counts(); held != uint64(t.slots*bigBlocks) {
		return fmt.Errorf("%w: %d held after clears", bench.ErrWrongAnswers, held)
	}
	return b.ctx.Err()
}

// populate stores a slot's blocks in runs of size blocks. Each run is a child of the previous one,
// unless apart is set.
func (t *bigTree) populate(slot, size int, apart bool) {
	var fb indexer.FrameBuilder
	var buf bigChainBuffer
	runs := map[indexer.PartitionID]indexer.Run{}
	for c := range (bigBlocks + bigChain - 1) / bigChain {
		locals, engines := buf.of(slot, c)
		part := partitionOf(locals[0])
		fb.Reset(indexer.Header{Partition: part, Slot: indexer.Slot(slot), Life: 1, Tenure: 1})
		parent := indexer.Parent{}
		for i := 0; i < len(locals); i += size {
			n := min(size, len(locals)-i)
			run := runs[part]
			runs[part]++
			lo, en := fb.Store(indexer.Device, run, 0, parent, n)
			copy(lo, locals[i:])
			copy(en, engines[i:])
			if !apart {
				parent = indexer.Parent{Kind: indexer.ParentName, Run: run, Pos: uint32(n - 1)}
			}
		}
		t.arm.lane.Apply(fb.Frame())
	}
}

// clear clears a slot in every partition, as its translator does: a frame for each.
func (t *bigTree) clear(slot int) {
	var fb indexer.FrameBuilder
	for p := range indexer.PartitionID(256) {
		fb.Reset(indexer.Header{Partition: p, Slot: indexer.Slot(slot), Life: 1, Tenure: 1})
		fb.Clear(indexer.AllTiers)
		t.arm.lane.Apply(fb.Frame())
	}
}

// collections keeps the tree under full load while another goroutine allocates garbage bytes per
// CPU-second. It returns the garbage collections per CPU-second.
func (t *bigTree) collections(b *bencher, garbage int) (float64, error) {
	stop := make(chan struct{})
	var wg sync.WaitGroup
	wg.Add(2)
	go func() {
		defer wg.Done()
		makeGarbage(garbage, stop)
	}()
	go func() {
		defer wg.Done()
		t.queryLoop(stop)
	}()
	total := time.Duration(b.choose(2000, 200)) * time.Millisecond
	cpu, gc := meter.ProcessCPU(), meter.GCCycles()
	var err error
	var buf bigChainBuffer
	for s := 0; meter.ProcessCPU()-cpu < total; s = (s + 1) % t.slots {
		// Remove and store every block of the slot.
		for c := range (bigBlocks + bigChain - 1) / bigChain {
			locals, engines := buf.of(s, c)
			t.arm.remove(uint32(s), engines)
			t.arm.store(uint32(s), false, 0, locals, engines)
		}
		if err = b.ctx.Err(); err != nil {
			break
		}
	}
	close(stop)
	wg.Wait()
	return float64(meter.GCCycles()-gc) / (meter.ProcessCPU() - cpu).Seconds(), err
}

// queryLoop runs queries until stop is closed.
func (t *bigTree) queryLoop(stop <-chan struct{}) {
	reader := t.arm.lane.NewReader()
	defer reader.Close()
	var scores indexer.Scores
	var buf bigChainBuffer
	for i := 0; ; i++ {
		select {
		case <-stop:
			return
		default:
		}
		locals, _ := buf.of(i%t.slots, i%700)
		reader.Match(queryOf(locals), &scores)
	}
}

// makeGarbage allocates rate bytes per CPU-second of the process, in pieces the size of a request.
func makeGarbage(rate int, stop <-chan struct{}) {
	const piece = 4096
	var kept [256][]byte // stands for requests in flight
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	from, made := meter.ProcessCPU(), 0
	for i := 0; ; {
		select {
		case <-stop:
			return
		case <-tick.C:
		}
		for due := int((meter.ProcessCPU() - from).Seconds() * float64(rate)); made < due; made += piece {
			kept[i%len(kept)] = make([]byte, piece)
			i++
		}
	}
}
