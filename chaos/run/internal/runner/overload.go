package runner

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/chaos/run/internal/check"
)

const (
	// fillerBlocks are stored and removed by each filler batch, which has about 80 KB.
	fillerBlocks = 1024
	// The rates are in batches per second. The highest bounds the engine's memory.
	minFillerRate, maxFillerRate = 20, 2000
	fillEvery                    = 20 * time.Millisecond
	adjustEvery                  = time.Second
)

// trafficLoad is the outcome of Overload.
type trafficLoad struct {
	Published, Read int  // batches, while the node was behind
	Moved           bool // the stream went to another node
}

// Overloadable returns the workers for Overload. A Dynamo worker's stream counts events, and not batches.
func (t *traffic) Overloadable() []string { return t.Workers()[:converted] }

// Reader returns the ingest node of a worker.
func (t *traffic) Reader(ctx context.Context, worker string) (string, error) {
	running := t.running()
	if len(running) == 0 {
		return "", errors.New("no node is running")
	}
	reader, _, err := progress(ctx, running[0], worker)
	return reader, err
}

// progress returns a worker's ingest node and the number of batches that it has read.
func progress(ctx context.Context, n *target, worker string) (reader string, batches int, err error) {
	workers, err := n.client.Workers(ctx)
	for _, w := range workers {
		if l := w.Listeners["0"]; string(w.Instance) == worker && l.Stream != nil {
			return l.Reader, int(l.Batches), nil
		}
	}
	return "", 0, errors.Join(err, fmt.Errorf("%s reports no stream of worker %s", n.Name, worker))
}

// Overload makes a worker publish twice as many batches as its ingest node reads, until ctx ends or
// the stream moves. So the rate doubles until the node falls behind, whatever the machine's speed.
// The batches leave the cache unchanged, and the worker's other events queue behind them.
func (t *traffic) Overload(ctx context.Context, worker, node string) (trafficLoad, error) {
	load, w, running := trafficLoad{}, slices.Index(t.Workers(), worker), t.running()
	i := slices.IndexFunc(running, func(n *target) bool { return n.Name == node })
	if w < 0 || i < 0 {
		return load, fmt.Errorf("overload node %q with worker %q: expected a running node and one of %q", node, worker, t.Workers())
	}
	var rate, published atomic.Int64
	rate.Store(minFillerRate)
	var filling sync.WaitGroup
	defer filling.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	filling.Go(func() { t.fill(ctx, w, &rate, &published) })

	var last time.Time
	var lastRead, lastPublished, backlog int
	every(ctx, adjustEvery, func() {
		reader, read, err := progress(ctx, running[i], worker)
		if err != nil {
			return // an overloaded node may miss the deadline
		}
		if load.Moved = reader != node || read < lastRead; load.Moved {
			cancel()
			return
		}
		now, sent := time.Now(), int(published.Load())
		if !last.IsZero() {
			if backlog > read-lastRead { // the node had input throughout this period
				load.Published, load.Read = load.Published+sent-lastPublished, load.Read+read-lastRead
			}
			backlog = max(0, backlog+sent-lastPublished-(read-lastRead))
			shortfall := float64(2*load.Read-load.Published) / adjustEvery.Seconds() / 2 // half is made up in each period
			next := 2*float64(read-lastRead)/now.Sub(last).Seconds() + shortfall
			rate.Store(min(max(int64(next), minFillerRate), maxFillerRate))
		}
		last, lastRead, lastPublished = now, read, sent
	})
	return load, nil
}

// fill publishes filler batches at a changing rate.
func (t *traffic) fill(ctx context.Context, worker int, rate, published *atomic.Int64) {
	due, last := 0.0, time.Now()
	every(ctx, fillEvery, func() {
		now := time.Now()
		due, last = due+now.Sub(last).Seconds()*float64(rate.Load()), now
		for ; due >= 1 && ctx.Err() == nil; due-- {
			t.record(func() {
				t.step(worker, check.NoPrompt, func() error { return t.engines[worker].Churn(fillerBlocks) })
			})
			published.Add(1)
		}
	})
}
