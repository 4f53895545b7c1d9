// Package pacedfleet plays thousands of workers in real time, each with its own sockets.
//
// Every worker holds one system prompt. A request stores its prompt below that in one batch, and
// then one block per decode batch. Each batch first evicts what no longer fits, oldest request
// first. No two requests share a block, so the right scores follow without a model of the index.
//
// The fleet shares its cores with what it measures. It therefore writes to its sockets directly,
// unless Config.Libzmq is set, and encodes tokens only once.
// The same Config and calls give the same events.
package pacedfleet

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mockdynamo"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// The shape of the traffic.
const (
	Model        = "bench"
	BlockSize    = 16
	SystemTokens = 1024
	// RequestBatches is one batch for the prompt and 24 for decoding.
	RequestBatches = 25
)

// Config sizes a fleet.
type Config struct {
	Workers int
	// PromptBlocks is the mean length of a prompt without the system prompt, at most 32,768 tokens.
	PromptBlocks int
	// Capacity is the blocks of one worker beside the system prompt, at least 2 * PromptBlocks + RequestBatches.
	Capacity int
	// Serve gives every worker an HTTP API that responds at once.
	Serve bool
	// PageSize is the tokens of a block. It divides SystemTokens; 0 = BlockSize.
	PageSize int
	// Batches is the batches of one request; 0 = RequestBatches.
	Batches int
	// Seed selects the lengths of the prompts and the order of the workers.
	Seed uint64
	// Libzmq publishes as an engine does, so a slow subscriber does not slow the fleet. It also enables probes.
	Libzmq *Libzmq
	// Dynamo publishes in the format of Dynamo's event plane. It excludes Libzmq.
	Dynamo bool
}

// Fleet is a set of workers. Only Close is safe for concurrent use.
type Fleet struct {
	Config
	workers   []*worker
	order     []int // of the workers' turns; unrelated to the order of registration
	random    *rand.Rand
	sockets   *sockets
	engines   *engines // nil without Config.Libzmq
	encoder   encoder
	tokens    []uint32 // of all prompts
	recovery  string   // the address of all ranks' recovery server, with Config.Dynamo
	frames    []byte
	published Totals

	steps, requests, marks int
}

// Totals counts what a fleet has published. Bytes are those of the payloads.
type Totals struct{ Batches, Bytes, Operations int }

// Published returns the totals since Open.
func (f *Fleet) Published() Totals { return f.published }

type worker struct {
	publisher  *publisher     // nil with Config.Libzmq
	engine     *engineSockets // nil without it
	trails     []*trail       // of some evicted requests, then of cached; empty without Config.Libzmq
	dynamo     *dynamoRank    // nil without Config.Dynamo
	servingURL string
	sequence   uint64
	clock      func() time.Time // nil = the system's

	cached  []request // oldest first
	evicted request   // the last one that left completely
	held    int       // blocks of cached
	phase   int       // batches since the last prompt
	marker  uint64    // engine hash; 0 = none
}

// request is a slice of the token pool, of which the first held blocks are cached.
type request struct{ start, stored, held int }

// Open opens the sockets. They close with Close, and all but libzmq's also when ctx ends.
func Open(ctx context.Context, c Config) (*Fleet, error) {
	c.PageSize, c.Batches = cmp.Or(c.PageSize, BlockSize), cmp.Or(c.Batches, RequestBatches)
	f := &Fleet{Config: c, random: rand.New(rand.NewPCG(1+c.Seed, 2)), sockets: newSockets(ctx), encoder: encoder{pageSize: c.PageSize}}
	var err error
	if c.Libzmq != nil {
		if f.engines, err = openEngines(*c.Libzmq, c.Workers); err != nil {
			f.Close()
			return nil, fmt.Errorf("open the sockets of %d workers on %s: %w; check the address and ulimit -n", c.Workers, c.Libzmq.Host, err)
		}
	}
	f.order = f.random.Perm(c.Workers)
	for i := range c.Workers {
		w := &worker{phase: f.random.IntN(c.Batches)}
		if f.engines != nil {
			w.engine = f.engines.all[i]
		} else {
			w.publisher, err = f.sockets.publisher()
		}
		if err == nil && c.Serve {
			w.servingURL, err = f.sockets.engine()
		}
		if err != nil {
			f.Close()
			return nil, fmt.Errorf("open the sockets of worker %d of %d: %w; check ulimit -n", i+1, c.Workers, err)
		}
		if c.Dynamo {
			w.dynamo = &dynamoRank{Identity: mockdynamo.Identity{Worker: uint64(i + 1), Publisher: 1<<52 + uint64(i)}}
		}
		f.workers = append(f.workers, w)
	}
	if !c.Dynamo {
		f.tokens = pool().tokens
		return f, nil
	}
	var stop func()
	if f.recovery, stop, err = mockdynamo.Serve("127.0.0.1", f.recover); err != nil {
		f.Close()
		return nil, err
	}
	f.tokens = wideTokens()
	f.sockets.running.Go(func() { <-f.sockets.ctx.Done(); stop() })
	return f, nil
}

// Close closes all sockets.
func (f *Fleet) Close() {
	f.sockets.close()
	if f.engines != nil {
		f.engines.close()
	}
}

// ID returns the instance ID of worker i.
func ID(i int) api.ID { return api.ID(strconv.Itoa(i + 1)) }

// Registration describes worker i. Without a replay endpoint, a lost batch shows in the scores.
func (f *Fleet) Registration(i int) client.Registration {
	w := f.workers[i]
	r := api.Registration{ServingURL: w.servingURL}
	if w.engine != nil {
		r.Endpoint, r.Replay = w.engine.endpoint, w.engine.replayEndpoint
	} else {
		r.Endpoint = w.publisher.endpoint
	}
	return client.Registration{Instance: ID(i), Model: Model, BlockSize: uint32(f.PageSize), Registration: r}
}

// Subscribed reports whether worker i has a subscriber.
func (f *Fleet) Subscribed(i int) bool {
	if e := f.workers[i].engine; e != nil {
		return e.hasSubscriber()
	}
	w := f.workers[i]
	return len(w.publisher.subscribers()) > 0 && (w.dynamo == nil || w.dynamo.wasDumped())
}

// Full reports whether worker i has reached its capacity.
func (f *Fleet) Full(i int) bool { return f.workers[i].held == f.Capacity }

// Held returns the blocks of all workers.
func (f *Fleet) Held() (blocks int) {
	for _, w := range f.workers {
		if blocks += w.held; w.sequence > 0 {
			blocks += SystemTokens / f.PageSize
		}
		if w.marker != 0 {
			blocks++
		}
	}
	return blocks
}

// Announce has worker i store the system prompt.
func (f *Fleet) Announce(i int) {
	f.encoder.store(request{held: SystemTokens / f.PageSize}, 0)
	f.publish(f.workers[i])
}

// Prefill has worker i start a request, and returns the block operations. It announces the system
// prompt if that is due, and must precede Mark.
func (f *Fleet) Prefill(i int) int {
	w := f.workers[i]
	if w.sequence == 0 {
		f.Announce(i)
	}
	f.requests++
	if w.engine != nil {
		for w.sharesFirstToken(startOf(f.requests)) {
			f.requests++
		}
		w.beginTrail(startOf(f.requests))
	}
	w.cached = append(w.cached, request{start: startOf(f.requests)})
	return f.grow(w, f.PromptBlocks/4+1+f.random.IntN(f.PromptBlocks*3/2))
}

// Step publishes the next batch of the next worker, and returns its block operations.
func (f *Fleet) Step() int {
	i := f.order[f.steps%len(f.order)]
	f.steps++
	w := f.workers[i]
	if w.phase = (w.phase + 1) % f.Batches; w.phase == 0 || len(w.cached) == 0 {
		return f.Prefill(i)
	}
	return f.grow(w, 1)
}

// SetWeights gives worker i weights[i] turns in each round of Step.
func (f *Fleet) SetWeights(weights []int) {
	f.order = f.order[:0]
	for i, n := range weights {
		f.order = append(f.order, slices.Repeat([]int{i}, n)...)
	}
	f.random.Shuffle(len(f.order), func(i, j int) { f.order[i], f.order[j] = f.order[j], f.order[i] })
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
	w.extendTrails()
	f.published.Operations += blocks + excess
	return blocks + excess
}

// SetClock replaces the clock of worker i's timestamps.
func (f *Fleet) SetClock(i int, now func() time.Time) { f.workers[i].clock = now }

func (f *Fleet) publish(w *worker) {
	if w.dynamo != nil {
		f.published.Bytes += f.publishDynamo(w)
	} else {
		f.published.Bytes += f.publishBatch(w)
	}
	f.published.Batches++
	w.sequence++
}

// publishBatch sends the encoder's batch in vLLM's format, and returns its size.
func (f *Fleet) publishBatch(w *worker) int {
	now := time.Now
	if w.clock != nil {
		now = w.clock
	}
	b := f.encoder.finish(now())
	if w.engine != nil {
		f.frames = b.appendPayload(f.frames[:0])
		w.engine.publish(w.sequence, b, f.frames)
	} else {
		f.frames = b.appendFrames(f.frames[:0], w.sequence)
		w.publisher.write(f.frames)
	}
	return b.size()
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
	return f.tokens[start : start+f.PageSize]
}

// Prompt is a request with its right scores: Cached at Worker, and SystemTokens at all others.
type Prompt struct {
	Worker api.ID
	Tokens []uint32
	Cached int
}

func (f *Fleet) prompt(worker int, r request) Prompt {
	tokens, pageSize := f.tokens, f.PageSize
	return Prompt{ID(worker), slices.Concat(tokens[:SystemTokens], tokens[r.start:][:r.stored*pageSize]), SystemTokens + r.held*pageSize}
}

// Newest returns the request that worker i is serving.
func (f *Fleet) Newest(i int) Prompt {
	cached := f.workers[i].cached
	return f.prompt(i, cached[len(cached)-1])
}

// Samples returns n prompts from all over the fleet: in turn a worker's newest, its oldest, which
// is being evicted, and one that it has evicted.
func (f *Fleet) Samples(n int) (out []Prompt) {
	for k := range n {
		i := k * f.Workers / n
		w := f.workers[i]
		out = append(out, f.prompt(i, []request{w.cached[len(w.cached)-1], w.cached[0], w.evicted}[k%3]))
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

// SystemPrompt returns the tokens that Announce stores.
func SystemPrompt() []uint32 { return slices.Clone(pool().tokens[:SystemTokens]) }
