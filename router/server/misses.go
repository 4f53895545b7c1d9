package server

import (
	"net/http"
	"slices"
	"strconv"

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
	view := r.cluster.View()
	fills := map[catalog.GroupKey]misses.Fill{}
	for _, s := range r.cluster.Streams() {
		if g, ok := view.GroupByID(s.Group); ok {
			fill := fills[g.Key]
			fill.Blocks += slices.Max(s.Held[:])
			fill.Evicting = fill.Evicting || s.Removals > 0
			fills[g.Key] = fill
		}
	}
	return fills
}

// observe passes a user's query to the measurement of misses. Like countMatch, it skips a beginning that no rank holds in
// full.
func (c *call) observe(g *catalog.Group, q *query.Query, found *query.Result, whole api.WholePrompt) {
	header := c.r.Header
	if len(header[api.UncountedHeader]) > 0 || whole.Blocks > 0 && int(found.Best()) < len(found.Path) {
		return
	}
	c.observed = misses.Query{
		Group:    g,
		Hashes:   found.Path,
		Sequence: q.Kind == query.SequenceHashes,
		Held:     found.HeldByTier(),
		Partial:  found.Completeness.Partial,
		MoreNew:  uint64(len(q.Tokens)) % uint64(g.BlockSize),
	}
	o := &c.observed
	if !q.Limits.Restricted {
		o.Holders = found
	}
	if sent := header[api.SentBeforeHeader]; len(sent) > 0 {
		if blocks, err := strconv.ParseUint(sent[0], 10, 32); err == nil {
			o.SentBefore = uint32(blocks)
		}
	}
	if whole.Blocks > 0 {
		matched := max(whole.Matched, found.Best())
		o.MoreHeld = found.Tokens(matched - found.Best())
		o.MoreNew = found.Tokens(max(whole.Blocks, matched) - matched)
	}
	c.router.misses.Observe(o)
	c.observed = misses.Query{} // it refers to the request's body
}
