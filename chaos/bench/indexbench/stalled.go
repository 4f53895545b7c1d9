package indexbench

import (
	"fmt"
	"runtime"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/chaos/bench/meter"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/indexer"
)

func stalledRow() Row {
	return Row{
		Name: "stalled", Title: "a reader that loses its core in mid-query while the lane churns", run: runStalled,
		Measures: []report.Measure{
			{Key: "stall", Title: "longest query, that is how long the pin was held", Unit: "ms"},
			{Key: "limbo", Title: "most memory waiting for readers (Stats.Limbo)", Unit: "MiB", AtLeast: 80 << 20, Scale: 1 << 20, Prototype: "unbounded"},
			{Key: "reserved", Title: "growth of memory taken from the system", Unit: "MiB", Scale: 1 << 20},
			{Key: "churn", Title: "blocks churned in the time", Unit: "M", Scale: 1e6},
			{Key: "after", Title: "waiting for readers after the reader went on", Unit: "MiB", Scale: 1 << 20},
		},
	}
}

// stalledRivals is the number of spinning threads on the lane's core. With three, the reader is
// scheduled about once per second.
const stalledRivals = 3

// runStalled runs a tree reader at idle priority on a core that the lane and spinning threads keep
// busy. The reader stalls, nearly always inside a query, and its pinned epoch delays reclamation. By
// default a lane limits such memory (limbo) to 64 MiB.
func runStalled(b *bencher) {
	const slots, chains = 16, 64
	// A thread that waits for its core still occupies a P of the Go scheduler.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(stalledRivals + 4))
	lane, span := openLane(), time.Duration(b.choose(2000, 200))*time.Millisecond
	for s := range slots {
		lane.churn(s, chains, 0)
	}
	// A long, fully held prompt keeps the reader inside a query almost all the time.
	locals, engines := chainHashes(9, 0, indexer.MaxRunLength)
	lane.beginFrame(slots, 0)
	lane.addRun(slots, 0, indexer.Parent{}, locals, engines)
	lane.Apply(lane.frame.Frame())
	var stop atomic.Bool
	defer stop.Store(true)
	var longest uint64
	started := make(chan struct{})
	awaitReader := b.pinned(0, func() {
		_ = unix.SchedSetAttr(0, &unix.SchedAttr{Size: unix.SizeofSchedAttr, Policy: unix.SCHED_IDLE}, 0)
		reader := lane.NewReader()
		defer reader.Close()
		var scores lookup
		for i := 0; !stop.Load(); i++ {
			if i == 10 {
				close(started)
			}
			t := meter.Ticks()
			scores.match(reader, indexer.Query{Locals: locals})
			longest = max(longest, meter.Ticks()-t)
		}
	})
	<-started
	for range stalledRivals {
		b.pinned(0, func() {
			for !stop.Load() {
			}
		})
	}
	b.pinned(0, func() { b.profiled(func() { stall(b, lane, span, slots, chains) }) })()
	stop.Store(true)
	awaitReader()
	stalled := time.Duration(float64(longest) * b.clock.NsPerTick)
	b.set("stall", stalled.Seconds()*1e3)
	if stalled < span/4 {
		b.result.Invalid = fmt.Sprintf("the reader stalled for %v only, of %v", stalled, span)
	}
	// Light work lets the lane reclaim memory, as it does when idle.
	for i := range 10_000 {
		lane.churn(i%slots, 1, i)
	}
	b.set("after", float64(lane.Stats().Limbo))
	lane.end()
}

// stall churns the lane and records the peak memory that awaits reclamation.
func stall(b *bencher, lane *laneUnderTest, span time.Duration, slots, chains int) {
	before := lane.Stats().Reserved
	limbo, reserved, churned := uint64(0), uint64(0), 0
	for i, from := 1, time.Now(); time.Since(from) < span; i++ {
		lane.churn(i%slots, chains, i/slots)
		churned += chains * churnBlocks
		now := lane.Stats()
		limbo, reserved = max(limbo, now.Limbo), max(reserved, now.Reserved)
	}
	b.set("limbo", float64(limbo))
	b.set("reserved", float64(reserved)-float64(before))
	b.set("churn", float64(churned))
	b.inputs("lane, reader and %d threads that spin on one core, the reader at idle priority; %d slots replace their content of %d blocks over and over for %v", stalledRivals, slots, chains*churnBlocks, span)
}

const churnBlocks = 256

// churn replaces a slot's chains with others, which retires their storage.
func (l *laneUnderTest) churn(slot, chains, version int) {
	for c := range chains {
		l.beginFrame(slot, 0)
		if c == 0 {
			l.frame.Clear(indexer.AllTiers)
		}
		locals, engines := l.frame.Store(indexer.Device, indexer.Run(c), 0, indexer.Parent{}, churnBlocks)
		writeChain(uint64(1024+slot)<<8|uint64(version&255), c, locals, engines)
		l.Apply(l.frame.Frame())
	}
}
