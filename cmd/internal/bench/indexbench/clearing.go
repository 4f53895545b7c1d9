package indexbench

import (
	"fmt"

	"github.com/kvcluster/kvcluster/chaos/oplist"
	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/report"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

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
func runClearing(b *bencher) error {
	tape, err := OpenTape(b.job.Tape)
	if err != nil {
		return err
	}
	log, marks, err := recordFrames(tape)
	if err != nil {
		return err
	}
	lane, err := loadedLane(log, marks[tape.Len()/2])
	if err != nil {
		return err
	}
	before, queries, blocks := lane.held(), shuffledQueries(tape), b.choose(clearingBlocks, clearingBlocks/20)
	if err := populateSlots(lane, tape.Workers(), queries, blocks); err != nil {
		return err
	}
	clears := &frameLog{}
	var ends []int
	var fb indexer.FrameBuilder
	for range clearingWindows {
		for range clearingSlots {
			slot := indexer.Slot(tape.Workers() + clears.len()/shard.DefaultPartitions)
			for p := range indexer.PartitionID(shard.DefaultPartitions) {
				fb.Reset(indexer.Header{Partition: p, Slot: slot, Life: 1, Tenure: 1})
				fb.Clear(indexer.AllTiers)
				if err := clears.add(fb.Frame()); err != nil {
					return err
				}
			}
		}
		ends = append(ends, clears.len())
	}
	b.inputs("half of the op list, and %d workers with %d blocks of its prompts, cleared %d at a time; its queries in random order; lane and reader on a core each where there are two", clearingWindows*clearingSlots, blocks, clearingSlots)
	c := contention{always: true}
	if err := b.withQuerier(lane, queries, func(a *querier) { c.measure(a, newFeeder(lane.Lane, clears, 0), ends) }); err != nil {
		return err
	}
	if held := lane.held(); held != before {
		return fmt.Errorf("%w: %d blocks held after the clears, %d before", bench.ErrWrongAnswers, held, before)
	}
	b.latencies("idle", c.idle)
	b.latencies("busy", c.busy)
	b.ratios("")
	return lane.end()
}

// populateSlots stores prompts from queries until each slot, starting at first, holds at least the
// given number of blocks.
func populateSlots(lane *laneUnderTest, first int, queries [][]uint64, blocks int) error {
	a, err := newIndexArm(first + clearingWindows*clearingSlots)
	if err != nil {
		return err
	}
	a.apply = func(f indexer.Frame) error {
		lane.Apply(f)
		return nil
	}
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
	for _, t := range a.workers {
		t.Close()
	}
	a.reader.Close()
	return a.lane.Close()
}
