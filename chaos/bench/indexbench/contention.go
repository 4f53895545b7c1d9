package indexbench

import (
	"fmt"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/oplist"
)

func contentionRow() Row {
	return Row{
		Name: "contention", Title: "lookups while a lane is overloaded, over the same lookups while it is idle", run: runContention,
		Measures: []report.Measure{
			{Key: "p99.ratio", Title: "lookup p99, overloaded over idle", Unit: "x", AtLeast: 1.5, Aim: 1.1, Prototype: "0.9-1.3"},
			{Key: "p50.ratio", Title: "lookup p50, overloaded over idle", Unit: "x"},
			{Key: "control.p99.ratio", Title: "p99, the other core at work on another tree, over idle", Unit: "x"},
			{Key: "control.p50.ratio", Title: "p50, the other core at work on another tree, over idle", Unit: "x"},
			{Key: "idle.p50", Title: "idle p50", Unit: "ns"},
			{Key: "idle.p99", Title: "idle p99", Unit: "ns"},
			{Key: "busy.p50", Title: "overloaded p50", Unit: "ns"},
			{Key: "busy.p99", Title: "overloaded p99", Unit: "ns"},
			{Key: "overlap", Title: "queries asked while the lane really had a core", Unit: ""},
		},
	}
}

const (
	// contentionWindows is the number of windows in the second half of the op list.
	contentionWindows = 16
	// contentionBatch is the number of queries between two checks of the lane's progress. They take
	// about 20 us, in which the lane applies several frames.
	contentionBatch = 64
	// contentionMinSamples is the minimum number of samples for a p99.
	contentionMinSamples = 5000
)

// runContention divides the second half of the op list into windows. In each, a second thread applies
// the window's frames at full speed while queries run. As many queries run before and after it, with
// the lane idle. Queries follow one random order, so that both cases see the same mix and no query
// repeats with a warm cache.
//
// The control repeats this while the thread writes to another tree of the same size. Its slowdown
// comes from hardware that the cores share, and not from contention within a tree.
func runContention(b *bencher) {
	tape := b.tape()
	log, marks := recordFrames(tape)
	half := tape.Len() / 2
	lane, other := log.applyTo(openLane(), marks[half]), log.applyTo(openLane(), marks[half])
	ends := []int{marks[half]}
	for w := range contentionWindows {
		ends = append(ends, marks[half+(w+1)*half/contentionWindows-1])
	}
	b.inputs("op list from op %d on in %d windows; its queries in random order; lane and reader on a core each where there are two", half, contentionWindows)
	var same, foreign contention
	b.withQueries(lane, tape.shuffledPrompts(), func(sample sampler) {
		same.measure(b, sample, lane, log, ends)
		foreign.measure(b, sample, other, log, ends)
	})
	if n := min(len(same.busy), len(foreign.busy)); n < contentionMinSamples && !b.job.Quick {
		b.result.Invalid = fmt.Sprintf("the lane was at work during %d queries only", n)
	}
	b.set("overlap", float64(len(same.busy))/float64(max(same.queries, 1)))
	same.report(b, "")
	foreign.report(b, "control.")
	lane.end()
	other.end()
}

// sampler appends the latencies of the next n queries, in ticks.
type sampler func(samples []uint32, n int) []uint32

// withQueries calls measure under the profiler, on the second core. Its sampler cycles through the prompts.
func (b *bencher) withQueries(lane *laneUnderTest, prompts [][]uint64, measure func(sampler)) {
	b.pinned(1, func() {
		a, next := querier{reader: lane.NewReader()}, 0
		defer a.reader.Close()
		b.profiled(func() {
			measure(func(samples []uint32, n int) []uint32 {
				a.samples = samples
				for range n {
					a.match(prompts[next])
					next = (next + 1) % len(prompts)
				}
				return a.samples
			})
		})
	})()
}

// contention holds the query latencies, in ticks, measured beside one lane.
type contention struct {
	idle, busy []uint32
	queries    int  // queries run while the lane had frames to apply
	always     bool // keep samples without visible progress, because a frame outlasts a batch of queries
}

// measure has a thread on the first core apply the frames of a log, in the windows from ends[i-1] to ends[i].
func (c *contention) measure(b *bencher, sample sampler, lane *laneUnderTest, log *frameLog, ends []int) {
	var applied atomic.Int64 // the next frame
	applied.Store(int64(ends[0]))
	windows := make(chan int)
	defer b.pinned(0, func() {
		for to := range windows {
			for at := int(applied.Load()); at < to; at++ {
				lane.Apply(log.frame(at))
				applied.Store(int64(at + 1))
			}
		}
	})()
	defer close(windows)
	n := 1000
	for _, to := range ends[1:] {
		c.idle = sample(c.idle, n/2)
		windows <- to
		before := len(c.busy)
		for at := applied.Load(); at < int64(to); at = applied.Load() {
			// Discard the batch if the lane made no progress: it was waiting for its core, so the tree
			// was idle.
			kept := len(c.busy)
			c.busy = sample(c.busy, contentionBatch)
			c.queries += contentionBatch
			if applied.Load() == at && !c.always {
				c.busy = c.busy[:kept]
			}
		}
		n = len(c.busy) - before
		c.idle = sample(c.idle, (n+1)/2)
	}
}

func (c *contention) report(b *bencher, prefix string) {
	b.latencies(prefix+"idle", c.idle)
	b.latencies(prefix+"busy", c.busy)
	b.ratios(prefix, "busy", "idle")
}

func clearingRow() Row {
	return Row{
		Name: "clearing", Title: "lookups while workers that hold the same prompts are cleared, over the same lookups while the lane is idle", run: runClearing,
		Measures: []report.Measure{
			{Key: "p99.ratio", Title: "lookup p99, clearing over idle", Unit: "x"},
			{Key: "p50.ratio", Title: "lookup p50, clearing over idle", Unit: "x"},
			{Key: "idle.p50", Title: "idle p50", Unit: "ns"},
			{Key: "idle.p99", Title: "idle p99", Unit: "ns"},
			{Key: "busy.p50", Title: "clearing p50", Unit: "ns"},
			{Key: "busy.p99", Title: "clearing p99", Unit: "ns"},
		},
	}
}

const (
	clearingWindows = 16
	clearingSlots   = 4 // in each window
	clearingBlocks  = 100_000
)

// runClearing stores the queried prompts in additional slots. It then clears those slots on one core
// while another core runs queries.
func runClearing(b *bencher) {
	tape := b.tape()
	log, marks := recordFrames(tape)
	lane := log.applyTo(openLane(), marks[tape.Len()/2])
	before, queries, blocks := lane.held(), tape.shuffledPrompts(), b.choose(clearingBlocks, clearingBlocks/20)
	populateSlots(lane, tape.Workers(), queries, blocks)
	clears, ends := &frameLog{}, []int{0}
	for window := range clearingWindows {
		for slot := range clearingSlots {
			lane.clearSlot(tape.Workers()+window*clearingSlots+slot, clears.add)
		}
		ends = append(ends, clears.len())
	}
	b.inputs("half of the op list, and %d workers with %d blocks of its prompts, cleared %d at a time; its queries in random order; lane and reader on a core each where there are two", clearingWindows*clearingSlots, blocks, clearingSlots)
	c := contention{always: true}
	b.withQueries(lane, queries, func(sample sampler) { c.measure(b, sample, lane, clears, ends) })
	if held := lane.held(); held != before {
		wrong("%d blocks held after the clears, %d before", held, before)
	}
	c.report(b, "")
	lane.end()
}

// populateSlots stores prompts from queries until each slot, starting at first, holds at least the
// given number of blocks.
func populateSlots(lane *laneUnderTest, first int, queries [][]uint64, blocks int) {
	a := newIndexArm(first + clearingWindows*clearingSlots)
	a.sendTo(lane.Apply)
	next := 0
	var keys []uint64
	for s := range clearingWindows * clearingSlots {
		for full := lane.held() + uint64(blocks); lane.held() < full; next++ {
			path := queries[next%len(queries)]
			keys = keys[:0]
			for i, local := range path {
				if i > 0 {
					local ^= keys[i-1]
				}
				keys = append(keys, oplist.Mix(local))
			}
			a.store(uint32(first+s), false, 0, path, keys)
		}
	}
	a.release()
}
