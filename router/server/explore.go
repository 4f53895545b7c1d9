package server

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

const (
	// maxSearchedGroups bounds the reads for a prompt that names no model.
	maxSearchedGroups = 64
	// maxListedGroups bounds the models that an error suggests.
	maxListedGroups = 5
	// exploreFactor is the memory per byte of a body while its text is decoded, rewritten and parsed.
	exploreFactor = 8
)

// ranking is a prompt's result in one index group.
type ranking struct {
	group  *catalog.Group
	scores []byte // as /query writes them
	marked bool   // as partial, stale or in doubt

	// The best rank, and its score in tokens. instance is empty if no rank holds a block.
	instance string
	rank     *uint32
	tokens   uint64
}

// beats prefers a marked result to an equal one, because the mark may hide the best match.
func (r *ranking) beats(other *ranking) bool {
	if r.tokens != other.tokens {
		return r.tokens > other.tokens
	}
	return r.marked && !other.marked
}

// explore serves POST /explore, for the dashboard and kvcluster query. It reads a prompt as people write it,
// scores it as /query does, and explains one rank as /explain does.
//
// Only a model and a routing group limit the search. A worker and a rank select what is explained, because they are
// often mistyped or left over from an earlier prompt. The response has a note on everything else that shapes it.
func (c *call) explore() error {
	asked, err := c.readExploreRequest()
	if err != nil {
		return err
	}
	q, err := c.parsePromptText(asked)
	if err != nil {
		return badRequest(err)
	}
	asked.Prompt = "" // chargePrompt does not account for it
	view := c.router.cluster.View()
	groups, err := c.groupsToSearch(view, q)
	if err != nil {
		return err
	}
	var best *ranking
	for _, g := range groups {
		r, err := c.rank(g, &q.Query)
		if err != nil {
			return err
		}
		if best == nil || r.beats(best) {
			best = r
		}
	}

	out := api.Exploration{
		Model:   best.group.Key.Model,
		Group:   best.group.Key.RoutingGroup,
		Tokens:  len(q.Tokens) + len(q.Hashes)*int(best.group.BlockSize),
		Scores:  best.scores,
		Ignored: q.ignored,
		Notes:   q.notes,
	}
	if q.key.Model == "" {
		out.Searched = len(groups)
	}
	if asked.Explain && cmp.Or(q.instance, best.instance) != "" {
		e, err := c.explainSelected(view, q, best)
		refusal, refused := errors.AsType[*apiError](err)
		switch {
		case refused: // the scores are still of use
			out.Unexplained = &api.Unexplained{Status: refusal.status, Text: refusal.text}
		case err != nil:
			return err
		default:
			out.Explanation = new(e.Response())
			out.ExplanationText = string(e.AppendText(nil))
			out.Notes = append(out.Notes, best.compareWith(out.Explanation)...)
		}
	}
	return c.respond(http.StatusOK, out)
}

// explainSelected explains the worker and rank that q selects. Each defaults to the best match.
func (c *call) explainSelected(view *catalog.View, q *textQuery, best *ranking) (*query.Explanation, error) {
	if q.instance == "" {
		return c.explainRank(view, best.group, q.Prompt, best.instance, cmp.Or(q.rank, best.rank))
	}
	w, known := view.Worker(q.instance)
	switch {
	case !known:
		text := fmt.Sprintf("worker %.200q not found; check its ID in the list of workers", q.instance)
		return nil, c.catalogError(&apiError{status: http.StatusNotFound, text: text})
	case !q.fits(w.Group): // the error names the worker's model
		return c.explainRank(view, best.group, q.Prompt, q.instance, q.rank)
	case q.rank != nil || len(w.Ranks) == 1:
		return c.explainRank(view, w.Group, q.Prompt, q.instance, q.rank)
	}
	// The best rank needs its own read, because the prompt's top_k or candidates may omit the worker.
	own, err := c.rank(w.Group, &query.Query{Prompt: q.Prompt, Limits: query.Limits{Restricted: true, Candidates: []string{q.instance}}})
	if err != nil {
		return nil, err
	}
	return c.explainRank(view, w.Group, q.Prompt, q.instance, own.rank)
}

// compareWith returns the notes that keep the explained rank from passing for the best match.
func (r *ranking) compareWith(e *api.Explanation) (notes []string) {
	if key := (catalog.GroupKey{Model: e.Model, RoutingGroup: e.Group}); key != r.group.Key {
		notes = append(notes, fmt.Sprintf("worker %s is explained for its own model, %s", e.Instance, groupName(key)))
	}
	if e.Disk < r.tokens {
		notes = append(notes, fmt.Sprintf("the best match is worker %s, rank %d, with %d tokens", r.instance, *r.rank, r.tokens))
	}
	return notes
}

func badRequest(err error) error { return &apiError{status: http.StatusBadRequest, text: err.Error()} }

// readExploreRequest returns the request once the gate has admitted it, because a long text takes time to parse.
func (c *call) readExploreRequest() (*api.ExploreRequest, error) {
	if bodyFormat(c.r.Header.Get("Content-Type")) != formatJSON {
		return nil, errNotJSON
	}
	if err := c.readBody(); err != nil {
		return nil, err
	}
	if err := c.enterGate(c.clientTimeout()); err != nil {
		return nil, err
	}
	c.input.Resize(exploreFactor * int64(len(c.body.raw)))
	var asked api.ExploreRequest
	if err := json.Unmarshal(c.body.raw, &asked); err != nil {
		return nil, badRequest(fmt.Errorf("invalid request: %w", err))
	}
	return &asked, nil
}

// groupsToSearch returns the groups that fit q, in the order of their names. That of the selected worker comes first,
// so that it wins a tie.
func (c *call) groupsToSearch(view *catalog.View, q *textQuery) ([]*catalog.Group, error) {
	all := slices.SortedFunc(slices.Values(view.Groups()), func(a, b *catalog.Group) int {
		return cmp.Or(cmp.Compare(a.Key.Model, b.Key.Model), cmp.Compare(a.Key.RoutingGroup, b.Key.RoutingGroup))
	})
	all = slices.DeleteFunc(all, func(g *catalog.Group) bool { return g.Key.RoutingGroup == api.RefusedGroup }) // it has no model
	groups := slices.DeleteFunc(slices.Clone(all), func(g *catalog.Group) bool { return !q.fits(g) })
	if w, known := view.Worker(q.instance); known && q.fits(w.Group) {
		if len(groups) > maxSearchedGroups {
			q.note("only the model of worker %s was searched, because there are more than %d", q.instance, maxSearchedGroups)
			return []*catalog.Group{w.Group}, nil
		}
		others := slices.DeleteFunc(groups, func(g *catalog.Group) bool { return g.ID == w.Group.ID })
		return append([]*catalog.Group{w.Group}, others...), nil
	}
	if len(groups) > maxSearchedGroups {
		return nil, badRequest(fmt.Errorf("name the model, because at most %d are searched; %s", maxSearchedGroups, registeredModels(all)))
	}
	if len(groups) > 0 {
		return groups, nil
	}
	if _, err := c.announceStaleness(); err != nil {
		return nil, err
	}
	text := registeredModels(all)
	switch key := q.key; {
	case key.Model != "":
		text = noIndexer(catalog.GroupKey{Model: client.Printable(key.Model), RoutingGroup: client.Printable(key.RoutingGroup)}).Error() + "; " + text
	case key.RoutingGroup != "":
		text = fmt.Sprintf("no indexer for routing_group=%s; %s", client.Printable(key.RoutingGroup), text)
	}
	return nil, &apiError{status: http.StatusNotFound, text: text}
}

// registeredModels lists the first of the groups.
func registeredModels(groups []*catalog.Group) string {
	if len(groups) == 0 {
		return "no workers are registered"
	}
	var names []string
	for _, g := range groups[:min(len(groups), maxListedGroups)] {
		names = append(names, groupName(g.Key))
	}
	if more := len(groups) - len(names); more > 0 {
		names = append(names, fmt.Sprintf("and %d more", more))
	}
	return "registered models: " + strings.Join(names, ", ")
}

func groupName(key catalog.GroupKey) string {
	if key.RoutingGroup == "default" {
		return client.Printable(key.Model)
	}
	return fmt.Sprintf("%s (routing group %s)", client.Printable(key.Model), client.Printable(key.RoutingGroup))
}

// rank scores a query in one group, and finds its best rank.
func (c *call) rank(g *catalog.Group, q *query.Query) (*ranking, error) {
	defer c.releaseLimits() // each read is admitted on its own
	found, err := c.score(g, q)
	if err != nil {
		return nil, err
	}
	r := &ranking{group: g}
	r.scores, _ = c.writer.Append(nil, nil, c.req, &q.Limits, found)
	r.marked = found.Completeness.Partial || found.Completeness.Stale || found.Doubts != nil
	for w := range found.Holders {
		r.takeBetterRank(found, w)
	}
	return r, nil
}

func (r *ranking) takeBetterRank(found *query.Result, w *query.Worker) {
	for p := w.First; p < w.End; p++ {
		if tokens := found.Tokens(found.Score(p).Longest()); tokens > r.tokens {
			r.instance = w.Instance
			r.rank = new(found.Roster.Ranks[p].Number)
			r.tokens = tokens
		}
	}
}
