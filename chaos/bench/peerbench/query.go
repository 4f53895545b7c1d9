package peerbench

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/compare"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/bench/workload"
	"github.com/kvcluster/kvcluster/chaos/model"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
)

// eachArm measures one figure of each arm, with only that arm running.
func eachArm(b *compare.Bench, tape *workload.Tape, key string, measure func(*driver.Recording) float64) compare.Repetition {
	return compare.EachArm(func(s *bench.Scenario, arm string) report.Figures {
		a := b.StartTape(s, arm, tape)
		a.Play(0, tape.Batches)
		a.CatchUp()
		return report.Figures{key: measure(a)}
	})
}

// prepareHashes has 16 workers hold a system prompt, and four of them the whole long prompt.
func prepareHashes(b *compare.Bench) compare.Repetition {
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
	query := events.Queries([][]uint32{tokens}, tape.Engines)[0]
	signed := bench.Map(model.LocalHashes(tokens, peerBlockSize, "", ""), func(h uint64) int64 { return int64(h) }) // as Dynamo's clients send them
	body := json.RawMessage(bench.Must(json.Marshal(map[string]any{"model_name": workload.Model, "block_hashes": signed})))
	queries := clients * b.Size(400, 5)
	b.Inputs = fmt.Sprintf("%d workers, %d hashes, %d queries from %d clients, all checked", workers, blocks, queries, clients)
	return eachArm(b, tape, "cpu", func(a *driver.Recording) float64 {
		used := a.Measure(func() {
			a.Each(queries, clients, func(int) {
				var response workload.Response
				bench.Check(a.Pick(0).HTTP.Post(a, "/query_by_hash", body, &response))
				bench.Must(query.Check(response))
			})
		})
		return used.CPU * 1e6 / float64(queries)
	})
}

// prepareLag publishes one-block batches at random times, and polls for every eighth, node by node.
func prepareLag(b *compare.Bench) compare.Repetition {
	const workers, rate, probeEvery = 16, 400, 8
	probes := b.Size(250, 10)
	b.Inputs = fmt.Sprintf("%d workers, %d probes", workers, probes)
	return eachArm(b, workload.BlankTape(workers, peerBlockSize), "p50", func(a *driver.Recording) float64 {
		r, due := rand.New(rand.NewPCG(5, 6)), time.Now()
		var lags []float64
		for i := 0; len(lags) < probes; i++ {
			due = due.Add(time.Duration(r.ExpFloat64() * float64(time.Second) / rate))
			a.Sleep(time.Until(due))
			worker, published := r.IntN(workers), time.Now()
			marker := a.Mark(worker, worker+1)
			if i%probeEvery == 0 {
				lags = append(lags, a.Lag(len(lags), marker, published, 0).Seconds()*1e3)
			}
		}
		return report.Median(lags)
	})
}
