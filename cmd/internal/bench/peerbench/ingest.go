package peerbench

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/trace"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/compare"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/workload"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/engine/encode"
)

// peerQueries is roughly the number of queries that are verified after each ingest run.
const peerQueries = 300

func prepareBlock16(_ context.Context, b *compare.Bench) (compare.Repetition, error) {
	return Prefill(b, 16, b.Size(3000, 30), 65_536, time.Duration(b.Size(30, 1))*time.Second)
}

func preparePage1(_ context.Context, b *compare.Bench) (compare.Repetition, error) {
	return Prefill(b, 1, b.Size(350, 10), 131_072, 0)
}

// Prefill gives the first requests of the trace to random workers, one batch each. Token ids are
// random, because the mock engines' ids all have one width, which flatters a decoder.
func Prefill(b *compare.Bench, blockSize, requests, capacity int, idle time.Duration) (compare.Repetition, error) {
	const workers = 16
	t, err := trace.Generate(trace.DefaultGenerate(requests))
	if b.Trace != "" {
		t, err = trace.ReadFile(b.Trace)
	}
	if err != nil {
		return nil, err
	}
	r, tape, events := rand.New(rand.NewPCG(1, 2)), workload.BlankTape(workers, blockSize), make(workload.Events, workers)
	var caches [workers]pieceCache
	var sent [workers]uint64
	var prompts [][]uint32
	for i := range min(requests, len(t.Requests)) {
		pieces, tokens := promptPieces(t, i, blockSize)
		w := r.IntN(workers)
		cached, evicted := caches[w].admit(pieces, capacity)
		batch := workload.Evictions(evicted, blockSize)
		if held, fresh := slices.Concat(pieces[:cached]...), slices.Concat(pieces[cached:]...); len(fresh) > 0 {
			tape.Add(events, w, sent[w], append(batch, workload.StoredEvent(fresh, held, tokens[len(held)*blockSize:])))
			sent[w]++
		}
		if i%max(1, requests/peerQueries) == 0 {
			prompts = append(prompts, tokens)
		}
	}
	queries, err := events.Queries(prompts, tape.Engines)
	return ingestTape(b, &workload.Work{Engines: tape, Queries: queries}, 0, idle), err
}

// prepareDecode makes the steps of 64 workers. In each, four of 16 sequences grow by a block, and
// a full cache evicts four blocks of finished sequences, tail first.
func prepareDecode(_ context.Context, b *compare.Bench) (compare.Repetition, error) {
	const workers, running, perStep, length, capacity, batchRate = 64, 16, 4, 8, 256, 2000
	type sequence struct {
		hashes []uint64
		tokens []uint32
		grown  int
	}
	r := rand.New(rand.NewPCG(1, 2))
	tape, events := workload.BlankTape(workers, peerBlockSize), make(workload.Events, workers)
	var live [workers][running]sequence
	var evictable [workers][]uint64
	var prompts [][]uint32
	for step := range b.Size(200, 70) {
		for w := range workers {
			var batch []encode.Event
			for block := step * perStep; block < (step+1)*perStep; block++ {
				if block >= capacity {
					gone := evictable[w][:1]
					evictable[w] = evictable[w][1:]
					batch = append(batch, workload.RemovedEvent(gone))
				}
				s := &live[w][block%running]
				if s.grown%length == 0 {
					s.hashes, s.tokens = workload.RandomBlocks(r, length, peerBlockSize)
					if s.grown = 0; r.IntN(20) == 0 {
						prompts = append(prompts, s.tokens)
					}
				}
				batch = append(batch, workload.StoredEvent(s.hashes[s.grown:][:1], s.hashes[:s.grown], s.tokens[s.grown*peerBlockSize:][:peerBlockSize]))
				if s.grown++; s.grown == length {
					evictable[w] = workload.AppendReversed(evictable[w], s.hashes)
				}
			}
			tape.Add(events, w, uint64(step), batch)
		}
	}
	queries, err := events.Queries(prompts, tape.Engines)
	perBatch := float64(tape.Operations()) / float64(len(tape.Batches))
	return ingestTape(b, &workload.Work{Engines: tape, Queries: queries}, batchRate*perBatch, 0), err
}

// ingestTape plays a tape to each arm. If idle is positive, it measures memory that long after the
// last arm.
func ingestTape(b *compare.Bench, work *workload.Work, rate float64, idle time.Duration) compare.Repetition {
	debug.FreeOSMemory() // the inputs' garbage must not be collected beside a measurement
	tape, held := work.Engines, 0.0
	for _, batch := range tape.Batches {
		held += float64(batch.Stored) - float64(batch.Removed)
	}
	b.Inputs = fmt.Sprintf("%d workers, %d batches, %d block operations, %.0f held, %d answers checked",
		len(tape.Engines), len(tape.Batches), tape.Operations(), held, len(work.Queries))
	return func(ctx context.Context, names []string) (map[string]float64, error) {
		figures, arms, empty := map[string]float64{}, map[string]*compare.Arm{}, map[string]float64{}
		for _, name := range names {
			a, err := b.Start(ctx, name, tape)
			if err != nil {
				return nil, err
			}
			defer a.Stop()
			if empty[name], err = a.AnonymousRSS(); err != nil {
				return nil, err
			}
			used, err := a.CPUOf(func() error { return a.Play(ctx, rate) })
			if err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
			arms[name], figures[name+".rate"] = a, float64(tape.Operations())/used.Seconds()/1e6
		}
		if err := transport.Sleep(ctx, idle); err != nil {
			return nil, err
		}
		for name, a := range arms {
			full, err := a.AnonymousRSS()
			if idle > 0 {
				figures[name+".rss"] = (full - empty[name]) / held
			}
			if err == nil {
				_, err = harness.QueryAll(ctx, work, a.Nodes, 0)
			}
			if err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
		}
		return figures, nil
	}
}

// peerBlockSize is the block size of all rows but page1.
const peerBlockSize = 16
