package peerbench

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/chaos/model"
	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/compare"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/report"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/workload"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/engine/encode"
)

// eachArm measures one figure of each arm, with only that arm running.
func eachArm(b *compare.Bench, tape *workload.Tape, key string, measure func(context.Context, *compare.Arm) (float64, error)) compare.Repetition {
	return func(ctx context.Context, names []string) (map[string]float64, error) {
		figures := map[string]float64{}
		for _, name := range names {
			a, err := b.Start(ctx, name, tape)
			if err != nil {
				return nil, err
			}
			if err = a.Play(ctx, 0); err == nil {
				figures[name+"."+key], err = measure(ctx, a)
			}
			if a.Stop(); err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
		}
		return figures, nil
	}
}

// prepareHashes has 16 workers hold a system prompt, and four of them the whole long prompt.
func prepareHashes(_ context.Context, b *compare.Bench) (compare.Repetition, error) {
	const workers, blocks, system, clients = 16, 128 << 10 / peerBlockSize, 64, 4
	hashes, tokens := workload.RandomBlocks(rand.New(rand.NewPCG(3, 4)), blocks, peerBlockSize)
	tape, events := workload.BlankTape(workers, peerBlockSize), make(workload.Events, workers)
	for w := range workers {
		n := system
		if w < 4 {
			n = blocks
		}
		tape.Add(events, w, 0, []encode.Event{workload.StoredEvent(hashes[:n], nil, tokens[:n*peerBlockSize])})
	}
	queries, err := events.Queries([][]uint32{tokens}, tape.Engines)
	if err != nil {
		return nil, err
	}
	var signed []int64 // as Dynamo's clients send them
	for _, h := range model.LocalHashes(tokens, peerBlockSize, "", "") {
		signed = append(signed, int64(h))
	}
	body, err := json.Marshal(map[string]any{"model_name": workload.Model, "block_hashes": signed})
	each := b.Size(400, 5)
	b.Inputs = fmt.Sprintf("%d workers, %d hashes, %d queries from %d clients, all checked", workers, blocks, each*clients, clients)
	return eachArm(b, tape, "cpu", func(ctx context.Context, a *compare.Arm) (float64, error) {
		used, err := a.CPUOf(func() error {
			var g errgroup.Group
			for range clients {
				g.Go(func() (err error) {
					for i := 0; i < each && err == nil; i++ {
						var response harness.Response
						if err = a.Nodes[0].HTTP.Post(ctx, "/query_by_hash", json.RawMessage(body), &response); err == nil {
							_, err = queries[0].Check(response.Instances)
						}
					}
					return err
				})
			}
			return g.Wait()
		})
		return used.Seconds() * 1e6 / float64(each*clients), err
	}), err
}

// prepareLag publishes one-block batches at random times, and polls for every eighth, node by
// node. The lag includes the query that first shows the block.
func prepareLag(_ context.Context, b *compare.Bench) (compare.Repetition, error) {
	const workers, rate, probeEvery = 16, 400, 8
	probes := b.Size(250, 10)
	b.Inputs = fmt.Sprintf("%d workers, %d probes", workers, probes)
	return eachArm(b, workload.BlankTape(workers, peerBlockSize), "p50", func(ctx context.Context, a *compare.Arm) (float64, error) {
		r, due := rand.New(rand.NewPCG(5, 6)), time.Now()
		var lags []float64
		for i := 0; len(lags) < probes; i++ {
			due = due.Add(time.Duration(r.ExpFloat64() * float64(time.Second) / rate))
			if err := transport.Sleep(ctx, time.Until(due)); err != nil {
				return 0, err
			}
			marker, published := a.NewMarker(), time.Now()
			if err := a.Publish(r.IntN(workers), marker); err != nil {
				return 0, err
			}
			for visible := i%probeEvery != 0; !visible; {
				n, err := a.Holders(ctx, len(lags), marker)
				lag := time.Since(published)
				switch visible = n == 1; {
				case err != nil:
					return 0, err
				case visible:
					lags = append(lags, lag.Seconds()*1e3)
				case lag > harness.ReadyTimeout:
					return 0, fmt.Errorf("%w: a block is not visible after %v", bench.ErrWrongAnswers, lag)
				}
			}
		}
		return report.NewSpread(lags).Median, nil
	}), nil
}
