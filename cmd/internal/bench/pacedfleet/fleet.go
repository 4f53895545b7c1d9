// Package pacedfleet plays thousands of workers in real time, each with its own sockets.
//
// Every worker holds one system prompt. A request stores its prompt below that in one batch, and
// then one block per decode batch. Each batch first evicts what no longer fits, oldest request
// first. No two requests share a block, so the right scores follow without a model of the index.
//
// The fleet shares its cores with what it measures. It therefore writes to its sockets directly
// and encodes tokens only once. The same Config and calls give the same events.
package pacedfleet

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// The shape of the traffic.
const (
	Model        = "bench"
	BlockSize    = 16
	SystemTokens = systemBlocks * BlockSize
	// RequestBatches is one batch for the prompt and 24 for decoding.
	RequestBatches = 25

	systemBlocks = 64
)

// Config sizes a fleet.
type Config struct {
	Workers int
	// PromptBlocks is the mean length of a prompt without the system prompt, at most 2,048.
	PromptBlocks int
	// Capacity is the blocks of one worker beside the system prompt, at least 2 * PromptBlocks + RequestBatches.
	Capacity int
	// Serve gives every worker an HTTP API that responds at once.
	Serve bool
}

// Fleet is a set of workers. Only Close is safe for concurrent use.
type Fleet struct {
	Config
	workers []*worker
	order   []int // of the workers' turns; unrelated to the order of registration
	random  *rand.Rand
	sockets *sockets
	encoder encoder

	steps, requests, marks int
}

type worker struct {
	publisher  *publisher
	servingURL string
	sequence   uint64

	cached  []request // oldest first
	evicted request   // the last one that left completely
	held    int       // blocks of cached
	phase   int       // batches since the last prompt
	marker  uint64    // engine hash; 0 = none
}

// request is a slice of the token pool, of which the first held blocks are cached.
type request struct{ start, stored, held int }

// Open opens the sockets. They close with Close, or when ctx ends.
func Open(ctx context.Context, c Config) (*Fleet, error) {
	f := &Fleet{Config: c, random: rand.New(rand.NewPCG(1, 2)), sockets: newSockets(ctx)}
	f.order = f.random.Perm(c.Workers)
	for i := range c.Workers {
		w := &worker{phase: f.random.IntN(RequestBatches)}
		var err error
		if w.publisher, err = f.sockets.publisher(); err == nil && c.Serve {
			w.servingURL, err = f.sockets.engine()
		}
		if err != nil {
			f.Close()
			return nil, fmt.Errorf("open the sockets of worker %d of %d: %w; check ulimit -n", i+1, c.Workers, err)
		}
		f.workers = append(f.workers, w)
	}
	return f, nil
}

// Close closes all sockets.
func (f *Fleet) Close() { f.sockets.close() }

// ID returns the instance ID of worker i.
func ID(i int) api.ID { return api.ID(strconv.Itoa(i + 1)) }

// Registration describes worker i. It has no replay endpoint, so a lost batch shows in the scores.
func (f *Fleet) Registration(i int) client.Registration {
	w := f.workers[i]
	return client.Registration{Instance: ID(i), Model: Model, BlockSize: BlockSize, Registration: api.Registration{Endpoint: w.publisher.endpoint, ServingURL: w.servingURL}}
}

// Subscribed reports whether worker i has a subscriber.
func (f *Fleet) Subscribed(i int) bool { return len(f.workers[i].publisher.subscribers()) > 0 }

// Full reports whether worker i has reached its capacity.
func (f *Fleet) Full(i int) bool { return f.workers[i].held == f.Capacity }

// Held returns the blocks of all workers.
func (f *Fleet) Held() (blocks int) {
	for _, w := range f.workers {
		if blocks += w.held; w.sequence > 0 {
			blocks += systemBlocks
		}
		if w.marker != 0 {
			blocks++
		}
	}
	return blocks
}

// Announce has worker i store the system prompt.
func (f *Fleet) Announce(i int) {
	f.encoder.store(request{held: systemBlocks}, 0)
	f.publish(f.workers[i])
}

// Prefill has worker i start a request, and returns the block operations. It announces the system
// prompt if that is due, and must precede Step and Mark.
func (f *Fleet) Prefill(i int) int {
	w := f.workers[i]
	if w.sequence == 0 {
		f.Announce(i)
	}
	f.requests++
	w.cached = append(w.cached, request{start: startOf(f.requests)})
	return f.grow(w, f.PromptBlocks/4+1+f.random.IntN(f.PromptBlocks*3/2))
}

// Step publishes the next batch of the next worker, and returns its block operations.
func (f *Fleet) Step() int {
	i := f.order[f.steps%f.Workers]
	f.steps++
	w := f.workers[i]
	if w.phase = (w.phase + 1) % RequestBatches; w.phase == 0 {
		return f.Prefill(i)
	}
	return f.grow(w, 1)
}

// grow adds blocks to the newest request.
func (f *Fleet) grow(w *worker, blocks int) (operations int) {
	excess := max(w.held+blocks-f.Capacity, 0)
	w.held += blocks - excess
	for range excess {
		oldest := &w.cached[0]
		oldest.held--
		f.encoder.remove(oldest.hash(oldest.held))
		if oldest.held == 0 {
			w.evicted, w.cached = *oldest, w.cached[1:]
		}
	}
	newest := &w.cached[len(w.cached)-1]
	newest.held += blocks
	newest.stored = newest.held
	f.encoder.store(*newest, newest.held-blocks)
	f.publish(w)
	return blocks + excess
}

func (f *Fleet) publish(w *worker) {
	w.publisher.write(f.encoder.message(w.sequence))
	w.sequence++
}

// Mark has workers from to to-1 replace their marker with a new one, and returns its tokens.
// A marker is a prompt of one block, which is cheap to poll for.
func (f *Fleet) Mark(from, to int) []uint32 {
	f.marks++
	start, hash := startOf(f.marks), uint64(f.marks)
	for _, w := range f.workers[from:to] {
		if w.marker != 0 {
			f.encoder.remove(w.marker)
		}
		w.marker = hash
		f.encoder.storeRoot(hash, start)
		f.publish(w)
	}
	return pool().tokens[start : start+BlockSize]
}

// Prompt is a request with its right scores: Cached at Worker, and SystemTokens at all others.
type Prompt struct {
	Worker api.ID
	Tokens []uint32
	Cached int
}

func (r request) prompt(worker int) Prompt {
	tokens := pool().tokens
	return Prompt{ID(worker), slices.Concat(tokens[:SystemTokens], tokens[r.start:][:r.stored*BlockSize]), SystemTokens + r.held*BlockSize}
}

// Newest returns the request that worker i is serving.
func (f *Fleet) Newest(i int) Prompt {
	cached := f.workers[i].cached
	return cached[len(cached)-1].prompt(i)
}

// Samples returns n prompts from all over the fleet: in turn a worker's newest, its oldest, which
// is being evicted, and one that it has evicted.
func (f *Fleet) Samples(n int) (out []Prompt) {
	for k := range n {
		i := k * f.Workers / n
		w := f.workers[i]
		out = append(out, []request{w.cached[len(w.cached)-1], w.cached[0], w.evicted}[k%3].prompt(i))
	}
	return out
}

// Scores returns the matched tokens of all workers.
func (p Prompt) Scores(workers int) map[string]int {
	scores := make(map[string]int, workers)
	for i := range workers {
		scores[string(ID(i))] = SystemTokens
	}
	scores[string(p.Worker)] = p.Cached
	return scores
}
