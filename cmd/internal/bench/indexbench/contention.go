package indexbench

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/chaos/oplist"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/meter"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/report"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/tree"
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
func runContention(b *bencher) error {
	tape, err := OpenTape(b.job.Tape)
	if err != nil {
		return err
	}
	log, marks, err := recordFrames(tape)
	if err != nil {
		return err
	}
	half := tape.Len() / 2
	lane, err := loadedLane(log, marks[half])
	if err != nil {
		return err
	}
	other, err := loadedLane(log, marks[half])
	if err != nil {
		return err
	}
	var ends []int
	for w := range contentionWindows {
		ends = append(ends, marks[half+(w+1)*half/contentionWindows-1])
	}
	b.inputs("op list from op %d on in %d windows; its queries in random order; lane and reader on a core each where there are two", half, contentionWindows)
	var same, foreign contention
	err = b.withQuerier(lane, shuffledQueries(tape), func(a *querier) {
		same.measure(a, newFeeder(lane.Lane, log, marks[half]), ends)
		foreign.measure(a, newFeeder(other.Lane, log, marks[half]), ends)
	})
	if err != nil {
		return err
	}
	if n := min(len(same.busy), len(foreign.busy)); n < contentionMinSamples && !b.job.Quick {
		b.result.Invalid = fmt.Sprintf("the lane was at work during %d queries only", n)
	}
	b.set("overlap", float64(len(same.busy))/float64(max(same.queries, 1)))
	b.latencies("idle", same.idle)
	b.latencies("busy", same.busy)
	b.latencies("control.idle", foreign.idle)
	b.latencies("control.busy", foreign.busy)
	b.ratios("")
	b.ratios("control.")
	if err := lane.end(); err != nil {
		return err
	}
	return other.end()
}

// loadedLane returns a lane that has applied the first frames of a log.
func loadedLane(log *frameLog, frames int) (*laneUnderTest, error) {
	lane, err := openLane()
	if err != nil {
		return nil, err
	}
	for i := range frames {
		lane.Apply(log.frame(i))
	}
	return lane, nil
}

// withQuerier calls measure under the profiler, with a querier that is pinned to the second core.
func (b *bencher) withQuerier(lane *laneUnderTest, queries [][]uint64, measure func(*querier)) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // pinned: ends with the goroutine
		meter.PinThread(1)
		a := &querier{queries: queries, reader: lane.NewReader()}
		defer a.reader.Close()
		done <- b.profiled(func() error {
			measure(a)
			return b.ctx.Err()
		})
	}()
	return <-done
}

// ratios sets the query latency with a busy lane over that with an idle lane.
func (b *bencher) ratios(prefix string) {
	f := b.result.Figures
	for _, p := range []string{"p50", "p99"} {
		b.set(prefix+p+".ratio", f[prefix+"busy."+p]/f[prefix+"idle."+p])
	}
}

// contention holds the query latencies, in ticks, measured beside one feeder.
type contention struct {
	idle, busy []uint32
	queries    int  // queries run while the feeder had frames to apply
	always     bool // keep samples without visible progress, because a frame outlasts a batch of queries
}

// measure runs the feeder through the windows. Window i ends before frame ends[i].
func (c *contention) measure(a *querier, f *feeder, ends []int) {
	defer f.stop()
	n := 1000
	for _, to := range ends {
		c.idle = a.sample(c.idle, n/2)
		f.start(to)
		before := len(c.busy)
		for !f.idle.Load() {
			// Discard the batch if the lane made no progress: it was waiting for its core, so the tree
			// was idle.
			at, kept := f.applied.Load(), len(c.busy)
			c.busy = a.sample(c.busy, contentionBatch)
			c.queries += contentionBatch
			if f.applied.Load() == at && !c.always {
				c.busy = c.busy[:kept]
			}
		}
		n = len(c.busy) - before
		c.idle = a.sample(c.idle, (n+1)/2)
	}
}

// shuffledQueries returns all queries of a tape in random order.
func shuffledQueries(tape *Tape) [][]uint64 {
	var out [][]uint64
	var op oplist.Op
	for i := range tape.Len() {
		if tape.At(i, &op); op.Kind == oplist.Query && len(op.Contents) > 0 {
			out = append(out, op.Contents)
		}
	}
	rand.New(rand.NewPCG(42, 1)).Shuffle(len(out), func(i, j int) { out[i], out[j] = out[j], out[i] })
	return out
}

// querier cycles through a list of queries.
type querier struct {
	reader  *tree.Reader
	queries [][]uint64
	next    int
	scores  indexer.Scores
}

// sample appends the latencies of the next n queries, in ticks.
func (a *querier) sample(samples []uint32, n int) []uint32 {
	for range n {
		q := queryOf(a.queries[a.next])
		a.next = (a.next + 1) % len(a.queries)
		t := meter.Ticks()
		a.reader.Match(q, &a.scores)
		samples = append(samples, meter.Since(t))
	}
	return samples
}

// feeder applies the frames of a log on its own thread.
type feeder struct {
	idle    atomic.Bool
	applied atomic.Uint64 // frames
	to      chan int
	ended   chan struct{}
}

// newFeeder starts the thread; the next frame is number at.
func newFeeder(lane *tree.Lane, log *frameLog, at int) *feeder {
	f := &feeder{to: make(chan int), ended: make(chan struct{})}
	f.idle.Store(true)
	go f.run(lane, log, at)
	return f
}

// start applies the frames before number to in the background. The feeder then sets idle.
func (f *feeder) start(to int) {
	f.idle.Store(false)
	f.to <- to
}

// stop ends the thread.
func (f *feeder) stop() {
	close(f.to)
	<-f.ended
}

func (f *feeder) run(lane *tree.Lane, log *frameLog, at int) {
	defer close(f.ended)
	runtime.LockOSThread() // pinned: ends with the goroutine
	meter.PinThread(0)
	for to := range f.to {
		for ; at < to; at++ {
			lane.Apply(log.frame(at))
			f.applied.Store(uint64(at))
		}
		f.idle.Store(true)
	}
}
