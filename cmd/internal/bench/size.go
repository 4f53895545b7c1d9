package bench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"time"
)

// SizeConfig says what MeasureSize measures.
type SizeConfig struct {
	Command  []string // starts kvcluster: the words before "serve"
	Blocks   []int    // held by the engines, in ascending order
	Repeat   int
	Settle   time.Duration // see ClusterConfig.Settle
	Progress func(string)
}

const (
	sizeWorkers = 200
	// sizeRun is the length of one stored prompt, in blocks of one token.
	sizeRun = 500
	// sizeLimit bounds each wait for recovery.
	sizeLimit = 10 * time.Minute
)

var sizeMeasures = []Measure{
	{Key: "failover", Title: "kill -9 to complete answers", Unit: "s"},
	{Key: "restart", Title: "restart to complete answers and replicas", Unit: "s"},
	{Key: "rss", Title: "peak RSS of the largest node", Unit: "MiB", Scale: 1 << 20},
}

// MeasureSize fills three nodes with two replicas, kills one and starts it again. For each size
// after the first, it also reports how much faster than the data a figure grew.
func MeasureSize(ctx context.Context, c SizeConfig) (*Report, error) {
	if c.Repeat < 1 || len(c.Blocks) == 0 || !slices.IsSorted(c.Blocks) || c.Blocks[0] < sizeWorkers*sizeRun {
		return nil, fmt.Errorf("%w: want at least one repetition, and ascending sizes of at least %d blocks", ErrJob, sizeWorkers*sizeRun)
	}
	dir, err := os.MkdirTemp("", "kvcluster-size-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	report := &Report{Name: "size", Time: time.Now().UTC().Truncate(time.Second), Host: thisHost(), Generated: true, Repeat: c.Repeat}
	rows := make([]rowState, len(c.Blocks))
	for i, blocks := range c.Blocks {
		row := Row{Name: fmt.Sprint(blocks), Title: "held blocks", Measures: slices.Clone(sizeMeasures)}
		for _, m := range sizeMeasures {
			if i > 0 {
				row.Measures = append(row.Measures, Measure{Key: m.Key + ".growth", Title: m.Key + ": growth over that of the data", Unit: "x", AtLeast: 1})
			}
		}
		rows[i] = rowState{row: row, inputs: fmt.Sprintf("3 nodes, 2 replicas, %d workers", sizeWorkers), repeat: c.Repeat, figures: map[string][]float64{}}
	}
	for rep := range c.Repeat {
		for i, blocks := range c.Blocks {
			c.Progress(fmt.Sprintf("%d blocks: repetition %d of %d", blocks, rep+1, c.Repeat))
			figures, err := c.measure(ctx, dir, blocks)
			if err != nil {
				return nil, fmt.Errorf("%d blocks: %w", blocks, err)
			}
			for key, v := range figures {
				f := rows[i].figures
				f[key] = append(f[key], v)
				f[key+".growth"] = append(f[key+".growth"], v/rows[0].figures[key][rep]*float64(c.Blocks[0])/float64(blocks))
			}
		}
	}
	for i := range rows {
		report.Rows = append(report.Rows, rows[i].report())
	}
	return report, nil
}

// sizeCluster is a filled cluster, and a prompt that only its first worker holds.
type sizeCluster struct {
	*peerArm
	prompt []uint32
	held   int
}

func (c *SizeConfig) measure(ctx context.Context, dir string, blocks int) (map[string]float64, error) {
	tape := blankTape(sizeWorkers, 1)
	for i := range tape.engines {
		tape.engines[i].socket.Buffer = 100 // so that recovery cannot come from replay
	}
	a, err := (&peerBench{PeerConfig: PeerConfig{Ours: c.Command}, dir: dir}).start(ctx, armThree, tape)
	if err != nil {
		return nil, err
	}
	defer a.stop()
	s := &sizeCluster{peerArm: a}
	if err := s.fill(ctx, blocks, c.Settle); err != nil {
		return nil, fmt.Errorf("fill: %w", err)
	}
	victim := a.nodes[len(a.nodes)-1]
	if err := victim.http.Post(ctx, "/snapshot", nil, new([]byte)); err != nil {
		return nil, err
	}
	peak := a.peakRSS()
	began := time.Now()
	if !victim.Kill() {
		return nil, victim.alive()
	}
	a.nodes = a.nodes[:len(a.nodes)-1]
	if err := s.awaitComplete(ctx); err != nil {
		return nil, fmt.Errorf("failover: %w", err)
	}
	failover := time.Since(began)
	began = time.Now()
	if err := a.relaunch(ctx); err != nil {
		return nil, err
	}
	if err := errors.Join(s.awaitComplete(ctx), s.awaitReplicas(ctx)); err != nil {
		return nil, fmt.Errorf("restart: %w", err)
	}
	return map[string]float64{"failover": failover.Seconds(), "restart": time.Since(began).Seconds(), "rss": max(peak, a.peakRSS())}, nil
}

// fill stores random prompts below one first block, in rounds that bound the engines' queues.
func (s *sizeCluster) fill(ctx context.Context, blocks int, settle time.Duration) error {
	const roundsPerWait = 20
	r, system := rand.New(rand.NewPCG(1, 2)), []uint32{1 << 29}
	for w := range sizeWorkers {
		if err := s.publish(w, system); err != nil {
			return err
		}
	}
	s.held = sizeWorkers
	for round := range blocks / (sizeWorkers * sizeRun) {
		for w := range sizeWorkers {
			hashes, tokens := randomBlocks(r, sizeRun, 1)
			if tokens[0] = uint32(round*sizeWorkers + w); s.prompt == nil {
				s.prompt = slices.Concat(system, tokens)
			}
			if err := s.send(w, storedEvent(hashes, []uint64{uint64(system[0])}, tokens)); err != nil {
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
	return errors.Join(s.awaitComplete(ctx), settled(ctx, s.nodes, 2, settle), s.awaitReplicas(ctx))
}

// awaitComplete waits until every node credits an old prompt, and all workers for a block
// that they publish now.
func (s *sizeCluster) awaitComplete(ctx context.Context) error {
	marker := s.newMarker()
	for w := range sizeWorkers {
		if err := s.publish(w, marker); err != nil {
			return err
		}
	}
	s.held += sizeWorkers
	return await(ctx, sizeLimit, func() error {
		for i, n := range s.nodes {
			fresh, freshErr := s.holders(ctx, i, marker)
			old, err := s.holders(ctx, i, s.prompt)
			if err := errors.Join(n.alive(), freshErr, err); err != nil || fresh != sizeWorkers || old != 1 {
				return errors.Join(err, fmt.Errorf("%w: %s credits %d workers for the new block and %d for the old prompt", ErrCluster, n.Name, fresh, old))
			}
		}
		return nil
	})
}

// awaitReplicas waits until the nodes hold at least two replicas of every block. A former owner
// may hold a third for a while.
func (s *sizeCluster) awaitReplicas(ctx context.Context) error {
	return await(ctx, sizeLimit, func() error {
		var run clusterRun
		err, sum := run.applied(ctx, s.nodes, 2*float64(s.held)), 0.0
		for _, held := range run.heldBy {
			sum += held
		}
		if sum < 2*float64(s.held) {
			return err
		}
		return nil
	})
}
