// Package match finds how much of a request each endpoint of llm-d caches. It imports nothing of
// llm-d, whose packages take minutes to compile.
package match

import (
	"context"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/client/prompthash"
)

const (
	// The weights of offloaded blocks are those of llm-d's own index, so that scorers keep their tuning.
	cpuWeight, diskWeight = 0.8, 0.6
	// pendingWeight makes prompts with a shared prefix meet, but prefers any tier that gives a hit now.
	pendingWeight = 0.5
	// maxPrompts of a batch are scored. The others count as uncached.
	maxPrompts = 16
	// defaultBlockSize applies if no candidate is registered.
	defaultBlockSize = 16
)

// Request is a tokenized request.
type Request struct {
	Model   string // a base model, an alias or an adapter
	Salt    string
	Prompts []Prompt
}

// Prompt is one prompt of a request.
type Prompt struct {
	Tokens []uint32
	Media  []client.Media
}

// Match is what one endpoint holds of a request's prompts, in blocks.
type Match struct {
	BlockSize      int
	Total          int // at least 1, because llm-d divides by it
	GPU, CPU, Disk int // what it can reuse; cumulative, and with its pool
	Host, Storage  int // each lower tier's own prefix
	Pool           int // the prefix of the pool that it names
	Presumed       int // of Disk, those that only a pool has which it does not name
	Credited       int // just routed to the endpoint by this picker
	// Pending blocks follow Disk on a hybrid model, and lack a checkpoint. The request cannot reuse
	// them, but leaves a checkpoint for later ones.
	Pending int
}

// Cached returns the blocks that may replace a remote prefill. The plugin sees no hits that could refute a presumed
// pool, and a decode engine must never compute a prompt that it cannot reuse.
func (m Match) Cached() int { return m.Disk - m.Presumed }

// Weighted returns the value of the match for ranking endpoints.
func (m Match) Weighted() int {
	beyondDevice := cpuWeight*float64(m.CPU-m.GPU) + diskWeight*float64(m.Disk-m.CPU) + pendingWeight*float64(m.Pending)
	return max(m.Credited, m.GPU+int(beyondDevice))
}

// Tiers returns each tier's own prefix under llm-d's tier names.
func (m Match) Tiers() map[string]int {
	tiers := map[string]int{}
	add := func(name string, blocks int) {
		if blocks != 0 {
			tiers[name] = blocks
		}
	}
	add("gpu", m.GPU)
	add("cpu", m.Host)
	add("storage", m.Storage)
	add("pool", m.Pool) // not "cpu", from which llm-d would let other engines pull
	add("speculative", m.Credited)
	return tiers
}

// Result holds the matches of a request. It does not keep the tokens.
type Result struct {
	Matches []Match // parallel to the candidates

	candidates []Address
	servers    []*server            // parallel to the candidates; nil = not registered
	lookups    map[string][]*lookup // by base model
	routed     atomic.Bool
}

// lookup is one prompt under one base model.
type lookup struct {
	scores   scores
	chain    chain
	credited map[Address]int
	// uncounted is set if the request may go to several base models. It counts as traffic of the one that gets it.
	uncounted *client.Query
}

// Match scores the candidates. It takes at most the configured timeout, and cannot fail: without
// scores, the endpoints hold nothing, so llm-d keeps sending prefills to the prefill engines.
func (x *Index) Match(ctx context.Context, r Request, candidates []Address) *Result {
	f := x.fleet.Load()
	out := &Result{Matches: make([]Match, len(candidates)), candidates: candidates, servers: x.servers(f, candidates), lookups: map[string][]*lookup{}}
	named := slices.ContainsFunc(out.servers, func(s *server) bool { return s != nil && s.model == r.Model })
	var bases []*server // one of each model
	for _, s := range out.servers {
		if s != nil && (!named || s.model == r.Model) && !slices.ContainsFunc(bases, func(b *server) bool { return b.model == s.model }) {
			bases = append(bases, s)
		}
	}
	blockSize := defaultBlockSize
	var queries sync.WaitGroup
	for _, s := range bases {
		blockSize = s.blockSize
		for _, p := range r.Prompts[:min(len(r.Prompts), maxPrompts)] {
			l := &lookup{}
			out.lookups[s.model] = append(out.lookups[s.model], l)
			q := client.Query{Model: s.model, Lora: x.adapter(r.Model, s.model), Salt: r.Salt, Tokens: p.Tokens, Multimodal: p.Media, Prefixes: true}
			q.Uncounted = len(bases) > 1
			queries.Go(func() { x.look(ctx, f, q, s.blockSize, l) })
		}
	}
	queries.Wait()
	for i, s := range out.servers {
		m := &out.Matches[i]
		m.BlockSize = blockSize
		if s != nil {
			m.BlockSize = s.blockSize
			for _, l := range out.lookups[s.model] {
				l.scores.addTo(m, s)
				m.Credited += l.credited[candidates[i]]
			}
			if s.hybrid.Load() { // a prompt that was just routed leaves no checkpoint where this one diverges
				m.Pending = max(m.Pending, m.Credited-m.Disk)
				m.Credited = 0
			}
		}
		for _, p := range r.Prompts {
			m.Total += len(p.Tokens) / m.BlockSize
		}
		m.Total = max(m.Total, 1)
	}
	return out
}

func (x *Index) servers(f *fleet, candidates []Address) []*server {
	servers, unregistered := make([]*server, len(candidates)), 0
	for i, at := range candidates {
		if servers[i] = f.servers[at]; servers[i] == nil {
			unregistered++
		}
	}
	x.metrics.unregistered.Set(float64(unregistered))
	if unregistered > 0 && f.servers != nil {
		at := candidates[slices.Index(servers, nil)]
		x.warn("endpoints have no scores, because no worker has their address as its serving URL; compare with: kvcluster workers --json",
			"endpoints", unregistered, "example", net.JoinHostPort(at.Host, at.Port))
	}
	return servers
}

// adapter returns the adapter that a request's model name selects on a base model, or "".
func (x *Index) adapter(name, base string) string {
	if name == base || slices.Contains(x.cfg.Aliases, name) {
		return ""
	}
	return strings.TrimPrefix(name, base+":") // SGLang's form
}

func (x *Index) look(ctx context.Context, f *fleet, q client.Query, blockSize int, l *lookup) {
	if len(q.Tokens) < blockSize {
		return
	}
	if found := x.query(ctx, q); found != nil {
		l.scores = f.scores(q.Model, found)
		if q.Uncounted {
			l.uncounted = &client.Query{Model: q.Model, Hashes: prompthash.Blocks(q, blockSize), TopK: 1}
		}
	}
	if x.cfg.Credit > 0 {
		l.chain = newChain(q, blockSize)
		l.credited = x.routed.match(l.chain, time.Now())
	}
}

// Routed records that a request was sent to one of its candidates.
func (x *Index) Routed(r *Result, to Address) {
	i := slices.Index(r.candidates, to)
	if i < 0 {
		return
	}
	m, now := r.Matches[i], time.Now()
	x.metrics.routed.Add(float64(m.Total * m.BlockSize))
	x.metrics.cached.Add(float64(m.Cached() * m.BlockSize))
	if r.servers[i] == nil {
		return
	}
	first := !r.routed.Swap(true) // a prefill and a decode engine get the same request
	for _, l := range r.lookups[r.servers[i].model] {
		if q := l.uncounted; first && q != nil && q.Hashes != nil {
			go func() { _, _, _ = x.send(context.Background(), *q) }() // a failure loses only the count
		}
		if len(l.chain) > 0 {
			x.routed.add(credit{to, l.chain, now.Add(time.Duration(x.cfg.Credit))}, now)
		}
	}
}
