package indexbench

import (
	"fmt"

	"github.com/kvcluster/kvcluster/chaos/oplist"
	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/meter"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/report"
	"github.com/kvcluster/kvcluster/indexer"
)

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
func runLane(b *bencher) error {
	tape, err := OpenTape(b.job.Tape)
	if err != nil {
		return err
	}
	log, _, err := recordFrames(tape)
	if err != nil {
		return err
	}
	lane, err := openLane()
	if err != nil {
		return err
	}
	blocks := len(tape.keys) + len(tape.evicted)
	b.inputs("%d frames, %d blocks, %d slots", log.len(), blocks, tape.Workers())
	err = b.profiled(func() error {
		cpu := meter.ProcessCPU()
		for i := range log.len() {
			lane.Apply(log.frame(i))
		}
		b.set("rate", float64(blocks)/(meter.ProcessCPU()-cpu).Seconds())
		return b.ctx.Err()
	})
	if err != nil {
		return err
	}
	if held := lane.held(); held != uint64(len(tape.keys)-len(tape.evicted)) {
		return fmt.Errorf("%w: %d blocks held, want %d", bench.ErrWrongAnswers, held, len(tape.keys)-len(tape.evicted))
	}
	b.set("live", float64(lane.liveBytes())/float64(lane.held()))
	reader := lane.NewReader()
	defer reader.Close()
	samples := make([]uint32, 0, tape.Queries())
	var scores indexer.Scores
	var op oplist.Op
	for i := range tape.Len() {
		if tape.At(i, &op); op.Kind != oplist.Query || len(op.Contents) == 0 {
			continue
		}
		q := queryOf(op.Contents)
		t := meter.Ticks()
		reader.Match(q, &scores)
		samples = append(samples, meter.Since(t))
	}
	b.latencies("query", samples)
	return lane.end()
}
