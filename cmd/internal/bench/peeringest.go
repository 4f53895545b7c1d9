package bench

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/trace"
	"github.com/kvcluster/kvcluster/transport/engine/encode"
)

// peerQueries is how many answers are checked after each ingest run.
const peerQueries = 300

func prepareBlock16(_ context.Context, b *peerBench) (peerRepetition, error) {
	return b.prefill(16, b.size(3000, 30), 65_536, time.Duration(b.size(30, 1))*time.Second)
}

func preparePage1(_ context.Context, b *peerBench) (peerRepetition, error) {
	return b.prefill(1, b.size(350, 10), 131_072, 0)
}

// prefill gives the first requests of the trace to random workers, one batch each. Token ids are
// random, because the mock engines' ids all have one width, which flatters a decoder.
func (b *peerBench) prefill(blockSize, requests, capacity int, rest time.Duration) (peerRepetition, error) {
	const workers = 16
	t, err := trace.Generate(trace.DefaultGenerate(requests))
	if b.Trace != "" {
		t, err = trace.ReadFile(b.Trace)
	}
	if err != nil {
		return nil, err
	}
	r, tape, events := rand.New(rand.NewPCG(1, 2)), blankTape(workers, blockSize), make(engineEvents, workers)
	var caches [workers]pieceCache
	var sent [workers]uint64
	var prompts [][]uint32
	for i := range min(requests, len(t.Requests)) {
		pieces, tokens := promptPieces(t, i, blockSize)
		w := r.IntN(workers)
		cached, evicted := caches[w].admit(pieces, capacity)
		var batch []encode.Event
		if len(evicted) > 0 {
			batch = append(batch, removedEvent(evicted))
		}
		if held, fresh := slices.Concat(pieces[:cached]...), slices.Concat(pieces[cached:]...); len(fresh) > 0 {
			tape.add(events, w, sent[w], append(batch, storedEvent(fresh, held, tokens[len(held)*blockSize:])))
			sent[w]++
		}
		if i%max(1, requests/peerQueries) == 0 {
			prompts = append(prompts, tokens)
		}
	}
	queries, err := events.queries(prompts, tape.engines)
	return b.ingest(&clusterWork{engines: tape, queries: queries}, 0, rest), err
}

// prepareDecode makes the steps of 64 workers. In each, four of 16 sequences grow by a block, and
// a full cache evicts four blocks of finished sequences, tail first.
func prepareDecode(_ context.Context, b *peerBench) (peerRepetition, error) {
	const workers, running, perStep, length, capacity, batchRate = 64, 16, 4, 8, 256, 2000
	type sequence struct {
		hashes []uint64
		tokens []uint32
		grown  int
	}
	r := rand.New(rand.NewPCG(1, 2))
	tape, events := blankTape(workers, peerBlockSize), make(engineEvents, workers)
	var live [workers][running]sequence
	var evictable [workers][]uint64
	var prompts [][]uint32
	for step := range b.size(200, 70) {
		for w := range workers {
			var batch []encode.Event
			for block := step * perStep; block < (step+1)*perStep; block++ {
				if block >= capacity {
					gone := evictable[w][:1]
					evictable[w] = evictable[w][1:]
					batch = append(batch, removedEvent(gone))
				}
				s := &live[w][block%running]
				if s.grown%length == 0 {
					s.hashes, s.tokens = randomBlocks(r, length, peerBlockSize)
					if s.grown = 0; r.IntN(20) == 0 {
						prompts = append(prompts, s.tokens)
					}
				}
				batch = append(batch, storedEvent(s.hashes[s.grown:][:1], s.hashes[:s.grown], s.tokens[s.grown*peerBlockSize:][:peerBlockSize]))
				if s.grown++; s.grown == length {
					evictable[w] = appendReversed(evictable[w], s.hashes)
				}
			}
			tape.add(events, w, uint64(step), batch)
		}
	}
	queries, err := events.queries(prompts, tape.engines)
	perBatch := float64(tape.operations()) / float64(len(tape.batches))
	return b.ingest(&clusterWork{engines: tape, queries: queries}, batchRate*perBatch, 0), err
}

// ingest plays a tape to each arm. With rest, memory is measured that long after the last arm.
func (b *peerBench) ingest(work *clusterWork, rate float64, rest time.Duration) peerRepetition {
	debug.FreeOSMemory() // the inputs' garbage must not be collected beside a measurement
	tape, held := work.engines, 0.0
	for _, batch := range tape.batches {
		held += float64(batch.stored) - float64(batch.removed)
	}
	b.inputs = fmt.Sprintf("%d workers, %d batches, %d block operations, %.0f held, %d answers checked",
		len(tape.engines), len(tape.batches), tape.operations(), held, len(work.queries))
	return func(ctx context.Context, names []string) (map[string]float64, error) {
		figures, arms, empty := map[string]float64{}, map[string]*peerArm{}, map[string]float64{}
		for _, name := range names {
			a, err := b.start(ctx, name, tape)
			if err != nil {
				return nil, err
			}
			defer a.stop()
			if empty[name], err = a.anonymousRSS(); err != nil {
				return nil, err
			}
			used, err := a.cpuOf(func() error { return a.play(ctx, rate) })
			if err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
			arms[name], figures[name+".rate"] = a, float64(tape.operations())/used.Seconds()/1e6
		}
		if err := sleepFor(ctx, rest); err != nil {
			return nil, err
		}
		for name, a := range arms {
			full, err := a.anonymousRSS()
			if rest > 0 {
				figures[name+".rss"] = (full - empty[name]) / held
			}
			if err == nil {
				_, err = new(clusterRun).askAll(ctx, work, a.nodes, 0)
			}
			if err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
		}
		return figures, nil
	}
}
