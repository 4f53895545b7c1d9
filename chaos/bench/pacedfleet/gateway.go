package pacedfleet

import (
	"container/list"
	"slices"

	"github.com/kvcluster/kvcluster/chaos/mock/trace"
	"github.com/kvcluster/kvcluster/indexer"
)

// Gateway plays prompts that share prefixes, in place of the fleet's own requests. A prompt is a list of IDs as in
// package trace, and follows the fleet's shared tokens. It goes to the worker that holds most of it, among those with
// about the mean load or less. Workers evict the least recently used IDs.
//
// The fleet must be a plain model with one tier and no replay, and must have announced its system prompt.
type Gateway struct {
	f *Fleet
	// storedPerRequest is the mean that the responses make up, so that all traces cause as many events.
	storedPerRequest int
	owed             int // blocks by which the requests so far are below that mean

	pieces   map[uint32]*piece // by ID
	caches   []pieceCache      // by worker
	stored   int               // by all workers
	decoding []answer
}

// piece is the blocks of one ID, or of one response.
type piece struct {
	span
	holders []int
}

type pieceCache struct {
	used   list.List // of *piece, the latest first; a piece precedes its children
	places map[*piece]*list.Element
	stored int // blocks so far, which is the worker's load
}

// answer is a response: a piece that still grows.
type answer struct {
	*piece
	worker          int
	blocks, batches int // still to come
}

// Request is a prompt that a gateway has resolved.
type Request struct{ path []*piece }

// NewGateway returns a gateway whose requests cause so many block operations on average, once the caches are full.
// They cause more if their prompts alone do.
func (f *Fleet) NewGateway(operationsPerRequest int) *Gateway {
	g := &Gateway{f: f, storedPerRequest: operationsPerRequest / 2, caches: make([]pieceCache, f.Workers)}
	for i := range g.caches {
		g.caches[i].places = map[*piece]*list.Element{}
	}
	g.BeginTrace()
	return g
}

// BeginTrace makes the IDs of later prompts differ from all earlier ones.
func (g *Gateway) BeginTrace() {
	g.pieces = map[uint32]*piece{}
	g.owed = 0
}

// Resolve returns the request for a prompt, which it cuts to three quarters of a cache. Equal IDs must follow equal IDs.
func (g *Gateway) Resolve(ids []uint32) (r Request) {
	blocks := trace.DefaultTokensPerID / g.f.PageSize
	var next span // continues the latest new piece, so that one event can store both
	for _, id := range ids[:min(len(ids), g.f.Capacity*3/4/blocks)] {
		p := g.pieces[id]
		if p == nil {
			if next.start == 0 {
				next = g.spanBelow(r)
			}
			next.from = next.to
			next.to += blocks
			p = &piece{span: next}
			g.pieces[id] = p
		}
		r.path = append(r.path, p)
	}
	return r
}

// spanBelow returns a new, empty span that follows a request's prompt.
func (g *Gateway) spanBelow(r Request) span {
	s := g.f.newSpan(0)
	if len(r.path) > 0 {
		last := r.path[len(r.path)-1]
		s.below = last.hash(last.to - 1)
	}
	return s
}

// Tokens returns the whole prompt of a request.
func (g *Gateway) Tokens(r Request) []uint32 {
	shared := g.f.SharedTokens()
	tokens := append(make([]uint32, 0, shared+len(r.path)*trace.DefaultTokensPerID), g.f.tokens[:shared]...)
	for _, p := range r.path {
		tokens = append(tokens, g.f.tokens[p.firstToken(g.f.PageSize):][:trace.DefaultTokensPerID]...)
	}
	return tokens
}

// Scores returns the matched tokens of all workers that have any.
func (g *Gateway) Scores(r Request) map[string]int {
	scores := map[string]int{}
	if shared := g.f.SharedTokens(); shared > 0 {
		for i := range g.f.Workers {
			scores[string(g.f.ID(i))] = shared
		}
	}
	for _, p := range r.path {
		for _, i := range p.holders {
			scores[string(g.f.ID(i))] += trace.DefaultTokensPerID
		}
	}
	return scores
}

// Serve has a worker store what it lacks of a prompt. Decode publishes the response.
func (g *Gateway) Serve(r Request) {
	i := g.route(r)
	c := &g.caches[i]
	var lacking []span
	for _, p := range r.path {
		if c.places[p] != nil {
			continue
		}
		g.owed -= p.len()
		if n := len(lacking); n > 0 && lacking[n-1].start == p.start {
			lacking[n-1].to = p.to
		} else {
			lacking = append(lacking, p.span)
		}
	}
	a := answer{piece: &piece{span: g.spanBelow(r)}, worker: i, batches: g.f.Batches - 1}
	g.owed += g.storedPerRequest
	a.blocks = max(a.batches, min(g.owed, g.f.Capacity/4))
	g.owed -= a.blocks
	g.decoding = append(g.decoding, a)

	c.use(a.piece, i)
	for _, p := range slices.Backward(r.path) {
		c.use(p, i)
	}
	for _, s := range lacking {
		g.store(i, s)
	}
}

func (g *Gateway) route(r Request) int {
	limit := g.stored/g.f.Workers + g.f.Capacity/2
	byLoad := func(a, b int) int { return g.caches[a].stored - g.caches[b].stored }
	for _, p := range slices.Backward(r.path) {
		if len(p.holders) == 0 {
			continue
		}
		if i := slices.MinFunc(p.holders, byLoad); g.caches[i].stored <= limit {
			return i
		}
	}
	return slices.MinFunc(g.f.order, byLoad)
}

func (c *pieceCache) use(p *piece, worker int) {
	if place := c.places[p]; place != nil {
		c.used.MoveToFront(place)
		return
	}
	c.places[p] = c.used.PushFront(p)
	p.holders = append(p.holders, worker)
}

// Decode publishes the next batch of some response.
func (g *Gateway) Decode() { g.decode(1) }

// Hurry publishes whole responses, each in one batch, until a quarter of the workers is left with one.
func (g *Gateway) Hurry() {
	for len(g.decoding) > g.f.Workers/4 {
		g.decode(g.f.Batches)
	}
}

// decode publishes up to so many batches of a random response as one. It skips responses that were evicted.
func (g *Gateway) decode(batches int) {
	for len(g.decoding) > 0 {
		k := g.f.random.IntN(len(g.decoding))
		r := &g.decoding[k]
		cached := len(r.holders) > 0
		if cached {
			batches = min(batches, r.batches)
			added := r.span
			added.from = r.to
			added.to += r.blocks * batches / r.batches
			r.to = added.to
			r.blocks -= added.len()
			r.batches -= batches
			g.store(r.worker, added)
		}
		if !cached || r.batches == 0 {
			g.decoding = slices.Delete(g.decoding, k, k+1)
		}
		if cached {
			return
		}
	}
}

// store publishes a batch that evicts what no longer fits, and stores s.
func (g *Gateway) store(i int, s span) {
	w, c := g.f.workers[i], &g.caches[i]
	u := update{tier: indexer.Device, stored: s}
	w.held += s.len()
	for w.held > g.f.Capacity {
		oldest := c.used.Back().Value.(*piece)
		if oldest.start == s.start { // a response that still grows
			break
		}
		c.used.Remove(c.places[oldest])
		delete(c.places, oldest)
		oldest.holders = slices.DeleteFunc(oldest.holders, func(holder int) bool { return holder == i })
		w.held -= oldest.len()
		u.removed = append(u.removed, oldest.span)
	}
	c.stored += s.len()
	g.stored += s.len()
	g.f.published.Operations += u.operations()
	g.f.publish(w, u)
}

// Stored returns the blocks that all workers have stored so far.
func (g *Gateway) Stored() int { return g.stored }
