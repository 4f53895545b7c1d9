package bench

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mockengine"
	"github.com/kvcluster/kvcluster/chaos/model"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/engine"
	"github.com/kvcluster/kvcluster/transport/engine/encode"
)

// peerQueries is how many answers are checked after each ingest run.
const peerQueries = 300

func prepareBlock16(ctx context.Context, b *peerBench) (peerRepetition, error) {
	return b.prefill(ctx, ClusterConfig{BlockSize: 16, Blocks: b.size(1_750_000, 20_000), Capacity: 65_536}, time.Duration(b.size(30, 1))*time.Second)
}

func preparePage1(ctx context.Context, b *peerBench) (peerRepetition, error) {
	return b.prefill(ctx, ClusterConfig{BlockSize: 1, Blocks: b.size(4_500_000, 100_000), Capacity: 131_072}, 0)
}

// prefill has 16 workers serve the trace, each request in a step or two.
func (b *peerBench) prefill(ctx context.Context, c ClusterConfig, rest time.Duration) (peerRepetition, error) {
	c.Trace, c.Workers = b.Trace, 16
	work, err := newClusterWork(ctx, c, mockengine.Config{PrefillRate: 1e9, DecodeRate: 1e9}, peerQueries)
	if err != nil {
		return nil, err
	}
	return b.ingest(work, 0, rest), nil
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
	tape, events := blankTape(workers), make(engineEvents, workers)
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
					batch = append(batch, encode.Event{Kind: engine.Removed, Hashes: gone, Medium: "GPU", Group: -1})
				}
				s := &live[w][block%running]
				if s.grown%length == 0 {
					s.hashes, s.tokens = randomBlocks(r, length)
					if s.grown = 0; r.IntN(20) == 0 {
						prompts = append(prompts, s.tokens)
					}
				}
				batch = append(batch, storedEvent(s.hashes[s.grown:][:1], s.hashes[:s.grown], s.tokens[s.grown*peerBlockSize:][:peerBlockSize]))
				if s.grown++; s.grown == length {
					for _, hash := range slices.Backward(s.hashes) {
						evictable[w] = append(evictable[w], hash)
					}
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
				_, err = new(clusterRun).askAll(ctx, work, a.nodes)
			}
			if err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
		}
		return figures, nil
	}
}

// peerBlockSize is the block size of blankTape.
const peerBlockSize = 16

// blankTape has engines that have published nothing.
func blankTape(workers int) *engineTape {
	t := &engineTape{}
	for i := range workers {
		t.engines = append(t.engines, tapedEngine{
			mockengine.Endpoint{Instance: uint64(i + 1), BlockSize: peerBlockSize},
			transport.PublisherConfig{Endpoint: "tcp://127.0.0.1:*", ReplayEndpoint: "tcp://127.0.0.1:*", FourFrames: true},
		})
	}
	return t
}

// add appends a batch to the tape, and its events to those of the reference model.
func (t *engineTape) add(events engineEvents, worker int, seq uint64, batch []encode.Event) {
	taped := tapedBatch{engine: worker, seq: seq, payload: vllmBatch(batch...)}
	for _, e := range batch {
		m := model.Event{Kind: model.Removed, Engines: e.Hashes, HasParent: e.HasParent, Parent: e.Parent, Tokens: e.Tokens, BlockSize: int(e.BlockSize)}
		if e.Kind == engine.Stored {
			m.Kind = model.Stored
			taped.stored += uint64(len(e.Hashes))
		} else {
			taped.removed += uint64(len(e.Hashes))
		}
		events[worker] = append(events[worker], m)
	}
	t.batches = append(t.batches, taped)
}

// operations counts the blocks that the tape stores and removes.
func (t *engineTape) operations() (n uint64) {
	for i := range t.batches {
		n += t.batches[i].stored + t.batches[i].removed
	}
	return n
}

func randomBlocks(r *rand.Rand, n int) (hashes []uint64, tokens []uint32) {
	for range n {
		hashes = append(hashes, r.Uint64())
		for range peerBlockSize {
			tokens = append(tokens, r.Uint32N(128_000))
		}
	}
	return hashes, tokens
}
