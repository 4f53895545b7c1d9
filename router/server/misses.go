package server

import (
	"context"
	"net/http"
	"slices"
	"strconv"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/misses"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// misses serves GET /misses.
func (c *call) misses() error {
	out := c.router.misses.Misses()
	if name := c.r.URL.Query().Get("model"); name != "" {
		out.Models = slices.DeleteFunc(out.Models, func(m api.ModelMisses) bool { return m.Model != name })
	}
	return c.respond(http.StatusOK, out)
}

// AcceptMisses applies a body that another node has passed to Cluster.SendToKeeper.
func (r *Router) AcceptMisses(body []byte) error { return r.misses.Receive(body) }

// collapsedModels returns the models for Status.Misses.
func (r *Router) collapsedModels() []api.ModelMisses {
	return slices.DeleteFunc(r.misses.Misses().Models, func(m api.ModelMisses) bool { return !m.Collapsed })
}

// cacheFills sums up the ranks of each model. A rank's lower tiers repeat its upper ones.
func (r *Router) cacheFills() map[catalog.GroupKey]misses.Fill {
	streams := r.streamsByRank()
	fills := map[catalog.GroupKey]misses.Fill{}
	for _, w := range r.cluster.View().Workers() {
		fill := fills[w.Group.Key]
		if fill.Ranks == nil {
			fill.Ranks = map[misses.RankID]misses.RankFill{}
		}
		for _, rank := range w.Ranks {
			id := misses.RankID{Slot: rank.Slot, Incarnation: rank.Incarnation}
			s := streams.of(w.Name, rank.Rank)
			if s == nil {
				fill.Partial = true
				fill.Ranks[id] = misses.RankFill{}
				continue
			}
			blocks := slices.Max(s.Held[:])
			fill.Ranks[id] = misses.RankFill{Known: s.State == StreamActive, Pool: rank.IsPool(), Blocks: blocks, Resets: s.Resets}
			fill.Blocks += blocks
			fill.Evicting = fill.Evicting || s.Removals > 0
		}
		fills[w.Group.Key] = fill
	}
	return fills
}

// heldNow implements misses.Probe. Its reads count nowhere.
func (r *Router) heldNow(ctx context.Context, prompt *misses.Query) (blocks uint32) {
	search := r.pool.Acquire(noRequest{})
	defer r.pool.Release(search)
	search.Begin(indexer.WithUncounted(ctx), nil, nil)
	q := query.Query{Prompt: query.Prompt{Kind: query.LocalHashes}, Limits: query.Limits{TopK: 1}}
	if prompt.Sequence {
		q.Kind = query.SequenceHashes
	}
	for _, path := range [][]uint64{prompt.Hashes, prompt.SecondPath} {
		if len(path) == 0 {
			continue
		}
		q.Hashes = path
		found := search.Score(prompt.Group, &q, 0, nil)
		blocks = max(blocks, found.HeldByTier()[indexer.External])
		found.Path = nil
	}
	_, _ = search.End(false) // even a stale read shows that the blocks were held
	return blocks
}

// noRequest is a query.Borrower that has nothing to free.
type noRequest struct{}

func (noRequest) BeforeWait() {}

// count adds a user's query to the match share and to the measurement of misses. A beginning that no rank holds in full
// does not count, because its client then asks about the whole prompt.
func (c *call) count(g *catalog.Group, q *query.Query, found *query.Result) {
	if c.route.explains || len(c.r.Header[api.UncountedHeader]) > 0 {
		return
	}
	blocks, whole := uint32(q.Blocks(g.BlockSize)), c.wholePrompt()
	held, stated := c.heldBefore()
	if !stated {
		held = api.HeldBefore(found.HeldByTier())
	}
	best := min(held[len(held)-1], blocks)
	if whole.Blocks > 0 && best < blocks && !stated {
		return
	}
	whole.Matched = max(whole.Matched, best)
	whole.Blocks = max(whole.Blocks, blocks)
	lowerBound := len(c.r.Header[api.LowerBoundHeader]) > 0
	if !lowerBound {
		c.router.matches.Count(uint64(whole.Blocks), uint64(whole.Matched))
	}

	c.observed = misses.Query{
		Group:      g,
		Hashes:     found.Path,
		SecondPath: found.SecondPath,
		Sequence:   q.Kind == query.SequenceHashes,
		Held:       held,
		Partial:    found.Completeness.Partial && !stated || lowerBound,
		SentBefore: c.headerNumber(api.SentBeforeHeader, 0),
		MoreHeld:   found.Tokens(whole.Matched - best),
		MoreNew:    found.Tokens(whole.Blocks-max(whole.Matched, blocks)) + c.tail(g, q),
		Restricted: q.Limits.Restricted && !stated,
		Candidates: q.Limits.Candidates,
	}
	if header := c.r.Header[api.SketchHeader]; len(header) > 0 {
		c.observed.Sketch = header[0]
	} else if q.Kind == query.Tokens {
		c.observed.Tokens = q.Tokens
		c.observed.Seed = q.Seed()
	}
	if !q.Limits.Restricted && !stated {
		c.observed.Holders = found
	}
	c.router.misses.Observe(&c.observed)
	c.observed = misses.Query{} // it refers to the request's body
}

func (c *call) heldBefore() (held api.HeldBefore, stated bool) {
	if header := c.r.Header[api.HeldBeforeHeader]; len(header) > 0 {
		return api.ParseHeldBefore(header[0])
	}
	return held, false
}

// tail returns the tokens after a prompt's last whole block, or their mean if the query does not show them.
func (c *call) tail(g *catalog.Group, q *query.Query) uint64 {
	if q.Kind == query.Tokens {
		return uint64(len(q.Tokens)) % uint64(g.BlockSize)
	}
	return uint64(min(c.headerNumber(api.TailHeader, g.BlockSize/2), g.BlockSize-1))
}

// headerNumber returns otherwise for an absent or invalid header, which must not fail a query.
func (c *call) headerNumber(name string, otherwise uint32) uint32 {
	if values := c.r.Header[name]; len(values) > 0 {
		if n, err := strconv.ParseUint(values[0], 10, 32); err == nil {
			return uint32(n)
		}
	}
	return otherwise
}
