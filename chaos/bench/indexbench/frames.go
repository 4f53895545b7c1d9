package indexbench

import (
	"fmt"
	"runtime/debug"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/mock/trace"
	"github.com/kvcluster/kvcluster/chaos/oplist"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/tree"
)

// frameLog holds canonical frames contiguously. Frame i ends at word ends[i].
type frameLog struct {
	words []uint64
	ends  []int
}

func (l *frameLog) add(f indexer.Frame) {
	l.words = append(l.words, f...)
	l.ends = append(l.ends, len(l.words))
}

func (l *frameLog) len() int { return len(l.ends) }

func (l *frameLog) frame(i int) indexer.Frame {
	from := 0
	if i > 0 {
		from = l.ends[i-1]
	}
	return indexer.Frame(l.words[from:l.ends[i]:l.ends[i]])
}

// applyTo applies the first frames.
func (l *frameLog) applyTo(lane *laneUnderTest, frames int) *laneUnderTest {
	for i := range frames {
		lane.Apply(l.frame(i))
	}
	return lane
}

// recordFrames translates the stores and removals of a tape, and frees the translators. marks[i] is
// the number of frames before operation i.
func recordFrames(tape *Tape) (log *frameLog, marks []int) {
	a := newIndexArm(tape.Workers())
	log = &frameLog{words: make([]uint64, 0, 2*len(tape.keys)+16*tape.Len())}
	a.sendTo(log.add)
	for op := range tape.all {
		marks = append(marks, log.len())
		a.play(op)
	}
	a.release()
	debug.FreeOSMemory()
	return log, marks
}

func laneRow() Row {
	return Row{
		Name: "lane", Title: "one lane alone, canonical frames of the op list", run: runLane,
		Measures: []report.Measure{
			{Key: "rate", Title: "blocks stored and dropped per CPU-second", Unit: "M/s", HigherIsBetter: true, AtLeast: 80e6, Aim: 130e6, Scale: 1e6, Prototype: "80 (69-106)"},
			{Key: "query.p50", Title: "query p50 at the end", Unit: "ns"},
			{Key: "query.p99", Title: "query p99 at the end", Unit: "ns"},
			{Key: "live", Title: "live bytes per held block, tree alone", Unit: "B"},
		},
	}
}

// runLane applies the recorded frames of the op list, and then runs its queries.
func runLane(b *bencher) {
	tape := b.tape()
	log, _ := recordFrames(tape)
	lane := openLane()
	b.inputs("%d frames, %d blocks, %d slots", log.len(), tape.written(), tape.Workers())
	b.set("rate", float64(tape.written())/b.profiled(func() { log.applyTo(lane, log.len()) }))
	tape.checkHeld(lane.held(), 0)
	b.set("live", lane.liveBytes()/float64(lane.held()))
	a := querier{reader: lane.NewReader(), samples: make([]uint32, 0, tape.Queries())}
	for _, prompt := range tape.prompts() {
		a.match(prompt)
	}
	b.latencies("query", a.samples)
	a.reader.Close()
	lane.end()
}

func lanesRow() Row {
	return Row{
		Name: "lanes", Title: "several lanes behind rings, on work with many first blocks", run: runLanes,
		Measures: []report.Measure{
			{Key: "l1.rate", Title: "one lane: blocks stored and dropped per CPU-second, writer included", Unit: "M/s", HigherIsBetter: true, Scale: 1e6},
			{Key: "l2.rate", Title: "two lanes: the same", Unit: "M/s", HigherIsBetter: true, Scale: 1e6},
			{Key: "l1.ingest", Title: "one translating goroutine and one lane: blocks a second of wall time", Unit: "M/s", HigherIsBetter: true, Scale: 1e6},
			{Key: "l2.ingest", Title: "two of each: the same", Unit: "M/s", HigherIsBetter: true, Scale: 1e6},
			{Key: "l1.ingest.cpu", Title: "one translating goroutine and one lane: blocks per CPU-second", Unit: "M/s", HigherIsBetter: true, Scale: 1e6},
			{Key: "l2.ingest.cpu", Title: "two of each: the same", Unit: "M/s", HigherIsBetter: true, Scale: 1e6},
			{Key: "l2.wall", Title: "two lanes over one, recorded frames: blocks a second of wall time", Unit: "x", HigherIsBetter: true},
			{Key: "l2.balance", Title: "two lanes: frames of the busier one over the mean", Unit: "x"},
		},
	}
}

// runLanes writes recorded frames through one writer, first into an index with one lane and then into
// one with two. It then does the same with the events, through translators. Nearly every session of its
// trace has its own first block.
func runLanes(b *bencher) {
	cfg := trace.DefaultGenerate(b.choose(12_000, 400))
	cfg.Common, cfg.SystemPrompts, cfg.SystemSkew = 0, 2000, 0
	t := bench.Must(trace.Generate(cfg))
	tape := NewTape(bench.Must(oplist.Build(t, oplist.Config{Copies: 2, Workers: 64, Capacity: 8192})), t)
	log, _ := recordFrames(tape)
	b.inputs("%d frames, %d blocks, %d slots, from a generated trace with %d system prompts", log.len(), tape.written(), tape.Workers(), cfg.SystemPrompts)
	b.profiled(func() { b.set("l2.wall", feedLanes(b, tape, log, 1)/feedLanes(b, tape, log, 2)) })
	ingestLanes(b, tape, 1)
	ingestLanes(b, tape, 2)
}

// ingestLanes translates the tape's events at full speed, with a goroutine and a writer for each lane. As on a node,
// the goroutines share the workers out, and each writes to all lanes.
func ingestLanes(b *bencher, tape *Tape, lanes int) {
	index := bench.Must(tree.Open(tree.Config{Lanes: lanes}))
	defer func() { bench.Check(index.Close()) }()
	var loops []func()
	for loop := range lanes {
		a, writer := newIndexArm(tape.Workers()), index.NewWriter()
		defer a.release()
		defer writer.Close()
		writer.Coalesce() // as a busy stream loop does
		a.apply = writer.Write
		loops = append(loops, func() {
			for op := range tape.all {
				if int(op.Worker)%lanes == loop {
					a.play(op)
				}
			}
			bench.Check(writer.Flush(b))
		})
	}
	began := time.Now()
	cpu := cpuOf(func() {
		for _, wait := range bench.Map(loops, b.Go) {
			wait()
		}
	})
	b.set(fmt.Sprintf("l%d.ingest", lanes), float64(tape.written())/time.Since(began).Seconds())
	b.set(fmt.Sprintf("l%d.ingest.cpu", lanes), float64(tape.written())/cpu)
	s := index.Stats()
	tape.checkHeld(s.Held[indexer.Device], s.Faults)
}

// feedLanes returns the wall time in seconds.
func feedLanes(b *bencher, tape *Tape, log *frameLog, lanes int) float64 {
	index := bench.Must(tree.Open(tree.Config{Lanes: lanes}))
	defer func() { bench.Check(index.Close()) }()
	writer := index.NewWriter()
	defer writer.Close()
	began := time.Now()
	cpu := cpuOf(func() {
		for i := range log.len() {
			bench.Check(writer.Write(log.frame(i)))
		}
		for writer.Applied() < writer.Written() {
			time.Sleep(50 * time.Microsecond)
		}
	})
	wall, s := time.Since(began), index.Stats()
	tape.checkHeld(s.Held[indexer.Device], s.Faults)
	var frames []uint64
	for _, l := range s.Lanes {
		frames = append(frames, l.Frames)
	}
	b.set(fmt.Sprintf("l%d.rate", lanes), float64(tape.written())/cpu)
	b.set(fmt.Sprintf("l%d.balance", lanes), report.MostOverMean(frames))
	return wall.Seconds()
}
