package fleetbench

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/bench/workload"
	"github.com/kvcluster/kvcluster/router/client"
)

// SizeConfig configures Measure.
type SizeConfig struct {
	Command []string // starts kvcluster: the words before "serve"
	Blocks  []int    // held by the engines, in ascending order
	Repeat  int
	Settle  time.Duration // how long the shard map must be stable before the node is killed
	// OwnFirstBlocks begins every prompt with its own block, so that prompts spread over all partitions.
	OwnFirstBlocks bool
}

const (
	sizeWorkers = 200
	// sizeRun is the length of one stored prompt, in blocks of one token.
	sizeRun = 500
	// MinBlocks is the smallest size: one prompt per worker.
	MinBlocks = sizeWorkers * sizeRun
	// checkedPrompts is enough for some to be in the partitions or stripes of every node.
	checkedPrompts = 16
	// sizeLimit bounds each wait for recovery.
	sizeLimit = 10 * time.Minute
)

var sizeMeasures = []report.Measure{
	{Key: "failover", Title: "kill -9 to complete answers", Unit: "s"},
	{Key: "restart", Title: "restart to complete answers and replicas", Unit: "s"},
	{Key: "rss", Title: "peak RSS of the largest node", Unit: "MiB", Scale: 1 << 20},
}

// MeasureSize loads three nodes with two replicas, kills one node and restarts it. For each size after
// the first, it also reports how much faster than the data each figure grew.
func MeasureSize(ctx context.Context, c SizeConfig) (*report.Report, error) {
	return bench.Result(ctx, func(s *bench.Scenario) *report.Report {
		valid := c.Repeat > 0 && len(c.Blocks) > 0 && slices.IsSorted(c.Blocks) && c.Blocks[0] >= MinBlocks
		bench.Require(valid, bench.ErrJob, "expected at least one repetition, and ascending sizes of at least %d blocks", MinBlocks)
		rows := bench.Map(c.Blocks, c.row)
		for rep := range c.Repeat {
			for i, blocks := range c.Blocks {
				s.Part(fmt.Sprintf("%d blocks, repetition %d of %d", blocks, rep+1, c.Repeat), func(s *bench.Scenario) { rows[i].Add(c.measure(s, blocks)) })
				for _, m := range sizeMeasures {
					rows[i].AddRuns(m.Key+".growth", rows[i].Figures[m.Key][rep]/rows[0].Figures[m.Key][rep]*float64(c.Blocks[0])/float64(blocks))
				}
			}
		}
		result := report.New("size", "", false, c.Repeat)
		for _, row := range rows {
			result.Add(row)
		}
		return result
	})
}

func (c *SizeConfig) row(blocks int) report.Series {
	row := report.Series{Row: report.Row{Name: fmt.Sprint(blocks), Title: "held blocks", Measures: slices.Clone(sizeMeasures)}}
	row.Inputs = fmt.Sprintf("3 nodes, 2 replicas, %d workers", sizeWorkers)
	if c.OwnFirstBlocks {
		row.Inputs += ", prompts with their own first blocks"
	}
	for _, m := range sizeMeasures {
		if blocks > c.Blocks[0] {
			row.Measures = append(row.Measures, report.Measure{Key: m.Key + ".growth", Title: m.Key + ": growth over that of the data", Unit: "x", AtLeast: 1})
		}
	}
	return row
}

// sizeCluster is a loaded cluster, and some of its oldest prompts, each of which only one worker holds.
type sizeCluster struct {
	*driver.Recording
	prompts []client.Query
	held    int
}

func (c *SizeConfig) measure(scenario *bench.Scenario, blocks int) report.Figures {
	const victim = 2
	tape := workload.BlankTape(sizeWorkers, 1)
	for i := range tape.Engines {
		tape.Engines[i].Socket.Buffer = 100 // so that recovery cannot come from replay
	}
	s := &sizeCluster{Recording: driver.Start(scenario, driver.Config{Command: c.Command}, 3).OpenTape(tape)}
	s.AwaitActive()
	s.load(blocks, c.OwnFirstBlocks)
	s.AwaitRest(c.Settle)
	s.AwaitHeld(sizeLimit, s.held, true)
	bench.Check(s.Node(victim).HTTP.Post(s, "/snapshot", nil, new([]byte)))
	peak := s.PeakRSS()

	began := time.Now()
	s.Kill(victim)
	s.awaitComplete("the failover")
	failover := time.Since(began)

	began = time.Now()
	s.StartNode(victim)
	s.awaitComplete("the restart")
	s.AwaitHeld(sizeLimit, s.held, true)
	return report.Figures{"failover": failover.Seconds(), "restart": time.Since(began).Seconds(), "rss": max(peak, s.PeakRSS())}
}

// load stores random prompts, in rounds that bound the engines' queues.
func (s *sizeCluster) load(blocks int, ownFirstBlocks bool) {
	const roundsPerWait = 20
	random, system := rand.New(rand.NewPCG(1, 2)), s.Mark(0, sizeWorkers).Tokens
	s.held = sizeWorkers
	parent := []uint64{uint64(system[0])}
	if ownFirstBlocks {
		system, parent = nil, nil
	}
	for round := range blocks / (sizeWorkers * sizeRun) {
		for w := range sizeWorkers {
			hashes, tokens := workload.RandomBlocks(random, sizeRun, 1)
			tokens[0] = uint32(round*sizeWorkers + w)
			if len(s.prompts) < checkedPrompts {
				s.prompts = append(s.prompts, client.Query{Model: workload.Model, Tokens: slices.Concat(system, tokens)})
			}
			s.Send(w, workload.StoredEvent(hashes, parent, tokens))
			s.held += sizeRun
		}
		if round%roundsPerWait == 0 {
			s.awaitComplete("the fill")
		}
	}
	s.awaitComplete("the fill")
}

// awaitComplete waits until every node credits the old prompts, and all workers for a block that they publish now.
func (s *sizeCluster) awaitComplete(what string) {
	marker := s.Mark(0, sizeWorkers)
	s.held += sizeWorkers
	s.AwaitFor(sizeLimit, what, func() (err error) {
		for node := 0; node < len(s.Nodes()) && err == nil; node++ {
			err = s.CheckHolders(node, marker, sizeWorkers)
			for i := 0; i < len(s.prompts) && err == nil; i++ {
				err = s.CheckHolders(node, s.prompts[i], 1)
			}
		}
		return err
	})
}
