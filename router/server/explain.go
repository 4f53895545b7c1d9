package server

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/router/server/internal/query"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// explainPost serves POST /explain.
func (c *call) explainPost() error {
	if _, err := c.parse(query.ExplainBody, false); err != nil {
		return err
	}
	return c.explain()
}

// explainGet serves GET /explain, whose fields are query parameters.
func (c *call) explainGet() error {
	q := c.newRequest()
	params, err := c.params()
	if err != nil {
		return err
	}
	if err := q.ParseParams(query.ExplainBody, params); err != nil {
		return err
	}
	if err := q.Resolve(); err != nil {
		return err
	}
	c.model = q.Model()
	return c.explain()
}

// maxExplained bounds the blocks of an explained prompt. Each takes about 70 bytes in the response.
const maxExplained = 1 << 16

// explain responds to a parsed request.
func (c *call) explain() error {
	prompt, err := c.req.ExplainedPrompt()
	if err != nil {
		return err
	}
	view := c.router.cluster.View()
	g, ok := view.Group(c.req.Group())
	if !ok {
		return c.catalogError(noIndexer(c.req.Group()))
	}
	var number *uint32
	if rank, named := c.req.Rank(); named {
		number = &rank
	}
	e, err := c.explainRank(view, g, prompt, c.req.Instance, number)
	if err != nil {
		return err
	}
	if wantsText(c.r) {
		c.out = e.AppendText(c.out[:0])
		c.send(http.StatusOK, "text/plain; charset=utf-8", c.out)
		return nil
	}
	return c.respond(http.StatusOK, e.Response())
}

// explainRank explains a worker's rank, or its first one if number is nil. The call must not have a searcher yet.
func (c *call) explainRank(view *catalog.View, g *catalog.Group, prompt query.Prompt, instance string, number *uint32) (*query.Explanation, error) {
	r := c.router
	rank, err := findRank(view, g, instance, number)
	if err != nil {
		return nil, c.catalogError(err)
	}
	n := prompt.Blocks(g.BlockSize)
	if n > maxExplained {
		return nil, badRequest(fmt.Errorf("the prompt has %d blocks, at most %d can be explained", n, maxExplained))
	}
	if refusal := c.admit(&c.output, dumps, int64(n)*explainedBlockBytes, r.cfg.QueueTimeout); refusal != nil {
		return nil, refusal
	}
	if err := c.beginSearch(g, &query.Limits{Restricted: true, Candidates: []string{instance}}); err != nil {
		return nil, err
	}
	node := query.NodeState{View: r.cluster.View, Stream: func() query.StreamFacts { return r.explainStream(instance, rank.Rank) }}
	e := query.Explain(c.search, node, query.Subject{Group: g, Instance: instance, Rank: rank, Prompt: prompt})
	e.Doubts = r.doubtsOf(g, &rank)
	e.Completeness, err = c.endSearch(false, true)
	if err != nil {
		return nil, err
	}
	if m := &e.Completeness; m.Partial && g.Joining(rank.Slot) {
		m.Missing = append(m.Missing, fmt.Sprintf("instance %s rank %d: %s", instance, rank.Rank, query.JoiningText))
	}
	return e, nil
}

func (r *Router) explainStream(instance string, rank uint32) query.StreamFacts {
	s := r.streamsByRank().of(instance, rank)
	if s == nil {
		return query.StreamFacts{State: string(StreamPending), Silent: true}
	}
	return query.StreamFacts{
		State:               string(s.State),
		Stopped:             s.State == StreamPaused || s.State == StreamFailed,
		Fetching:            s.State == StreamBuffering || s.State == StreamCatchingUp,
		Silent:              s.LastEvent < 0,
		LastError:           s.LastError,
		Degraded:            s.Degraded,
		Refused:             s.Refused,
		Dropped:             max(s.RejectedBlocks[RejectedShed], s.Lacking),
		Orphans:             s.Orphans,
		OrphansLost:         s.OrphansLost,
		BlockSizeMismatches: s.BlockSizeMismatches,
		SeenBlockSize:       s.SeenBlockSize,
	}
}

// findRank returns a worker's rank, or its first one if number is nil.
func findRank(view *catalog.View, g *catalog.Group, instance string, number *uint32) (catalog.Rank, error) {
	missing := func(format string, args ...any) (catalog.Rank, error) {
		return catalog.Rank{}, &apiError{status: http.StatusNotFound, text: fmt.Sprintf(format, args...)}
	}
	w, known := view.Worker(instance)
	switch {
	case !known:
		return missing("instance %s not found", instance)
	case w.Group.ID != g.ID:
		return missing("instance %s not found in model=%s routing_group=%s: it is registered for model=%s routing_group=%s",
			instance, g.Key.Model, g.Key.RoutingGroup, w.Group.Key.Model, w.Group.Key.RoutingGroup)
	case number == nil:
		return w.Ranks[0], nil
	}
	i := slices.IndexFunc(w.Ranks, func(x catalog.Rank) bool { return x.Rank == *number })
	if i < 0 {
		return missing("instance %s dp_rank %d not found", instance, *number)
	}
	return w.Ranks[i], nil
}

func wantsText(r *http.Request) bool {
	if f := r.URL.Query().Get("format"); f != "" {
		return f == "text"
	}
	return strings.HasPrefix(r.Header.Get("Accept"), "text/plain")
}
