package sizebench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/compare"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/report"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/workload"
)

// Config configures Measure.
type Config struct {
	Command  []string // starts kvcluster: the words before "serve"
	Blocks   []int    // held by the engines, in ascending order
	Repeat   int
	Settle   time.Duration // how long the shard map must be stable before the node is killed
	Progress func(string)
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

// Measure loads three nodes with two replicas, kills one node and restarts it. For each size after
// the first, it also reports how much faster than the data each figure grew.
func Measure(ctx context.Context, c Config) (*report.Report, error) {
	if c.Repeat < 1 || len(c.Blocks) == 0 || !slices.IsSorted(c.Blocks) || c.Blocks[0] < MinBlocks {
		return nil, fmt.Errorf("%w: want at least one repetition, and ascending sizes of at least %d blocks", bench.ErrJob, MinBlocks)
	}
	dir, err := os.MkdirTemp("", "kvcluster-size-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	result := &report.Report{Name: "size", Time: time.Now().UTC().Truncate(time.Second), Host: report.ThisHost(), Generated: true, Repeat: c.Repeat}
	inputs := fmt.Sprintf("3 nodes, 2 replicas, %d workers", sizeWorkers)
	if c.OwnFirstBlocks {
		inputs += ", prompts with their own first blocks"
	}
	rows := make([]report.Series, len(c.Blocks))
	for i, blocks := range c.Blocks {
		row := report.Row{Name: fmt.Sprint(blocks), Title: "held blocks", Measures: slices.Clone(sizeMeasures)}
		for _, m := range sizeMeasures {
			if i > 0 {
				row.Measures = append(row.Measures, report.Measure{Key: m.Key + ".growth", Title: m.Key + ": growth over that of the data", Unit: "x", AtLeast: 1})
			}
		}
		rows[i] = report.Series{Row: row, Inputs: inputs, Repeat: c.Repeat, Figures: map[string][]float64{}}
	}
	for rep := range c.Repeat {
		for i, blocks := range c.Blocks {
			c.Progress(fmt.Sprintf("%d blocks: repetition %d of %d", blocks, rep+1, c.Repeat))
			figures, err := c.measure(ctx, dir, blocks)
			if err != nil {
				return nil, fmt.Errorf("%d blocks: %w", blocks, err)
			}
			for key, v := range figures {
				f := rows[i].Figures
				f[key] = append(f[key], v)
				f[key+".growth"] = append(f[key+".growth"], v/rows[0].Figures[key][rep]*float64(c.Blocks[0])/float64(blocks))
			}
		}
	}
	for i := range rows {
		result.Rows = append(result.Rows, rows[i].Report())
	}
	return result, nil
}

// sizeCluster is a loaded cluster, and some of its oldest prompts, each of which only one worker holds.
type sizeCluster struct {
	*compare.Arm
	ownFirstBlocks bool
	prompts        [][]uint32
	held           int
}

func (c *Config) measure(ctx context.Context, dir string, blocks int) (map[string]float64, error) {
	tape := workload.BlankTape(sizeWorkers, 1)
	for i := range tape.Engines {
		tape.Engines[i].Socket.Buffer = 100 // so that recovery cannot come from replay
	}
	a, err := (&compare.Bench{Config: compare.Config{Ours: c.Command}, Dir: dir}).Start(ctx, compare.ArmThree, tape)
	if err != nil {
		return nil, err
	}
	defer a.Stop()
	s := &sizeCluster{Arm: a, ownFirstBlocks: c.OwnFirstBlocks}
	if err := s.load(ctx, blocks, c.Settle); err != nil {
		return nil, fmt.Errorf("fill: %w", err)
	}
	victim := a.Nodes[len(a.Nodes)-1]
	if err := victim.HTTP.Post(ctx, "/snapshot", nil, new([]byte)); err != nil {
		return nil, err
	}
	peak := a.PeakRSS()
	began := time.Now()
	if !victim.Kill() {
		return nil, victim.Alive()
	}
	a.Nodes = a.Nodes[:len(a.Nodes)-1]
	if err := s.awaitComplete(ctx); err != nil {
		return nil, fmt.Errorf("failover: %w", err)
	}
	failover := time.Since(began)
	began = time.Now()
	if err := a.Relaunch(ctx); err != nil {
		return nil, err
	}
	if err := errors.Join(s.awaitComplete(ctx), s.awaitReplicas(ctx)); err != nil {
		return nil, fmt.Errorf("restart: %w", err)
	}
	return map[string]float64{"failover": failover.Seconds(), "restart": time.Since(began).Seconds(), "rss": max(peak, a.PeakRSS())}, nil
}

// load stores random prompts, in rounds that bound the engines' queues.
func (s *sizeCluster) load(ctx context.Context, blocks int, settle time.Duration) error {
	const roundsPerWait = 20
	r, system := rand.New(rand.NewPCG(1, 2)), []uint32{1 << 29}
	for w := range sizeWorkers {
		if err := s.Publish(w, system); err != nil {
			return err
		}
	}
	s.held = sizeWorkers
	parent := []uint64{uint64(system[0])}
	if s.ownFirstBlocks {
		system, parent = nil, nil
	}
	for round := range blocks / (sizeWorkers * sizeRun) {
		for w := range sizeWorkers {
			hashes, tokens := workload.RandomBlocks(r, sizeRun, 1)
			tokens[0] = uint32(round*sizeWorkers + w)
			if len(s.prompts) < checkedPrompts {
				s.prompts = append(s.prompts, slices.Concat(system, tokens))
			}
			if err := s.Send(w, workload.StoredEvent(hashes, parent, tokens)); err != nil {
				return err
			}
			s.held += sizeRun
		}
		if round%roundsPerWait == 0 {
			if err := s.awaitComplete(ctx); err != nil {
				return err
			}
		}
	}
	return errors.Join(s.awaitComplete(ctx), harness.Settled(ctx, s.Nodes, 2, settle), s.awaitReplicas(ctx))
}

// awaitComplete waits until every node credits the old prompts, and all workers for a block
// that they publish now.
func (s *sizeCluster) awaitComplete(ctx context.Context) error {
	marker := s.NewMarker()
	for w := range sizeWorkers {
		if err := s.Publish(w, marker); err != nil {
			return err
		}
	}
	s.held += sizeWorkers
	return bench.Await(ctx, sizeLimit, func() error {
		for node := range s.Nodes {
			if err := s.checkHolders(ctx, node, marker, sizeWorkers); err != nil {
				return fmt.Errorf("the new block: %w", err)
			}
			for _, prompt := range s.prompts {
				if err := s.checkHolders(ctx, node, prompt, 1); err != nil {
					return fmt.Errorf("an old prompt: %w", err)
				}
			}
		}
		return nil
	})
}

func (s *sizeCluster) checkHolders(ctx context.Context, node int, tokens []uint32, want int) error {
	got, err := s.Holders(ctx, node, tokens)
	if err == nil && got != want {
		err = fmt.Errorf("%w: %s credits %d workers, expected %d", bench.ErrCluster, s.Nodes[node].Name, got, want)
	}
	return errors.Join(s.Nodes[node].Alive(), err)
}

// awaitReplicas waits until the nodes hold at least two replicas of every block. A former owner
// may hold a third for a while.
func (s *sizeCluster) awaitReplicas(ctx context.Context) error {
	return bench.Await(ctx, sizeLimit, func() error {
		each, err := harness.CheckHeld(ctx, s.Nodes, 2*float64(s.held))
		sum := 0.0
		for _, held := range each {
			sum += held
		}
		if sum < 2*float64(s.held) {
			return err
		}
		return nil
	})
}
