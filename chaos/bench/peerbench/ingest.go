package peerbench

import (
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/compare"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/bench/workload"
	"github.com/kvcluster/kvcluster/chaos/mock/trace"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
)

// peerQueries is roughly the number of queries that are verified after each ingest run.
const peerQueries = 300

func prepareBlock16(b *compare.Bench) compare.Repetition {
	return Prefill(b, 16, b.Size(3000, 30), 65_536, time.Duration(b.Size(30, 1))*time.Second)
}

func preparePage1(b *compare.Bench) compare.Repetition {
	return Prefill(b, 1, b.Size(350, 10), 131_072, 0)
}

// Prefill gives the first requests of the trace to random workers, one batch each. Token ids are
// random, because the mock engines' ids all have one width, which flatters a decoder.
func Prefill(b *compare.Bench, blockSize, requests, capacity int, idle time.Duration) compare.Repetition {
	const workers = 16
	t := workload.LoadTrace(b.Trace, requests)
	r, tape, events := rand.New(rand.NewPCG(1, 2)), workload.BlankTape(workers, blockSize), make(workload.Events, workers)
	var caches [workers]pieceCache
	var sent [workers]uint64
	var prompts [][]uint32
	for i := range t.Requests {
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
	return ingestTape(b, tape, events.Queries(prompts, tape.Engines), 0, idle)
}

// prepareDecode makes the steps of 64 workers. In each, four of 16 sequences grow by a block, and
// a full cache evicts four blocks of finished sequences, tail first.
func prepareDecode(b *compare.Bench) compare.Repetition {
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
	perBatch := float64(tape.Operations()) / float64(len(tape.Batches))
	return ingestTape(b, tape, events.Queries(prompts, tape.Engines), batchRate*perBatch, 0)
}

// ingestTape plays a tape to each arm. If idle is positive, it measures memory that long after the
// last arm.
func ingestTape(b *compare.Bench, tape *workload.Tape, queries []workload.Query, rate float64, idle time.Duration) compare.Repetition {
	debug.FreeOSMemory() // the inputs' garbage must not be collected beside a measurement
	held := 0.0
	for _, batch := range tape.Batches {
		held += float64(batch.Stored) - float64(batch.Removed)
	}
	b.Inputs = fmt.Sprintf("%d workers, %d batches, %d block operations, %.0f held, %d answers checked",
		len(tape.Engines), len(tape.Batches), tape.Operations(), held, len(queries))
	return func(s *bench.Scenario, names []string) report.Figures {
		figures, arms, empty := report.Figures{}, map[string]*driver.Recording{}, map[string]float64{}
		for _, name := range names {
			a := b.StartTape(s, name, tape)
			arms[name], empty[name] = a, a.Memory("RssAnon")
			used := a.Measure(func() {
				a.Play(rate, tape.Batches)
				a.CatchUp()
			})
			figures[name+".rate"] = float64(tape.Operations()) / used.CPU / 1e6
		}
		s.Sleep(idle)
		for name, a := range arms {
			if idle > 0 {
				figures[name+".rss"] = (a.Memory("RssAnon") - empty[name]) / held
			}
			s.Part(name, func(*bench.Scenario) { a.QueryAll(queries, 0) })
		}
		return figures
	}
}

// peerBlockSize is the block size of all rows but page1.
const peerBlockSize = 16

// promptPieces returns the engine hashes for each id of a request, and the tokens of its whole blocks.
func promptPieces(t *trace.Trace, request, blockSize int) (pieces [][]uint64, tokens []uint32) {
	left, path := t.PromptTokens(request), uint64(0)
	for _, id := range t.Requests[request].IDs {
		blocks := min(left, t.TokensPerID) / blockSize
		if blocks == 0 {
			break
		}
		hashes, text := workload.RandomBlocks(rand.New(rand.NewPCG(path+uint64(id), uint64(blocks))), blocks, blockSize)
		text[0] = uint32(hashes[0] >> 40) // at page size 1, sibling pieces must not begin alike
		pieces, tokens = append(pieces, hashes), append(tokens, text...)
		left, path = left-t.TokensPerID, hashes[0]
	}
	return pieces, tokens
}

// pieceCache is a worker's cache, least recently used piece first.
type pieceCache struct {
	pieces [][]uint64
	blocks int
}

// admit caches a prompt. It returns how many of its pieces were already cached, and the evicted
// blocks, tail first.
func (c *pieceCache) admit(prompt [][]uint64, capacity int) (cached int, evicted []uint64) {
	for _, piece := range prompt {
		if at := slices.IndexFunc(c.pieces, func(p []uint64) bool { return p[0] == piece[0] }); at >= 0 {
			c.pieces = slices.Delete(c.pieces, at, at+1)
			cached++
		} else {
			c.blocks += len(piece)
		}
	}
	for ; c.blocks > capacity && len(c.pieces) > 0; c.pieces = c.pieces[1:] {
		c.blocks -= len(c.pieces[0])
		evicted = workload.AppendReversed(evicted, c.pieces[0])
	}
	c.pieces = workload.AppendReversed(c.pieces, prompt)
	return cached, evicted
}
