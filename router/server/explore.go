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
	"github.com/kvcluster/kvcluster/router/internal/wire"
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

	// The rank to explain, and its score in tokens. instance is empty if no rank qualifies.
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
	groups, err := c.groupsToSearch(view, q.key, string(asked.Instance))
	if err != nil {
		return err
	}
	var best *ranking
	for _, g := range groups {
		r, err := c.rank(g, &q.Query, string(asked.Instance))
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
	}
	if q.key.Model == "" {
		out.Searched = len(groups)
	}
	if asked.Explain && best.instance != "" {
		e, err := c.explainRank(view, best.group, q.Prompt, best.instance, cmp.Or(asked.Rank, best.rank))
		refusal, refused := errors.AsType[*apiError](err)
		switch {
		case refused: // the scores are still of use
			out.Unexplained = &api.Unexplained{Status: refusal.status, Text: refusal.text}
		case err != nil:
			return err
		default:
			out.Explanation = new(e.Response())
			out.ExplanationText = string(e.AppendText(nil))
		}
	}
	return c.respond(http.StatusOK, out)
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

// textQuery is the query in a prompt's text.
type textQuery struct {
	query.Query
	key     catalog.GroupKey // its parts are empty unless they are named
	ignored []string         // the quoted names of fields that a query does not have
}

// parsePromptText also sets c.req to the prompt's query.
func (c *call) parsePromptText(asked *api.ExploreRequest) (q textQuery, err error) {
	p, err := parsePastedPrompt(asked.Prompt, asked.Hashes)
	if err != nil {
		return q, err
	}
	p.Set("model_name", asked.Model)
	p.Set("routing_group", asked.Group)
	p.Set("lora_name", asked.Lora)
	fields, validate := query.QueryByHashBody, (*query.Request).HashQuery
	if !p.Hashes { // hashes already include the salt
		p.Set("cache_salt", asked.Salt)
		fields, validate = query.QueryBody, (*query.Request).TokenQuery
	}
	if p.Fields["model_name"] == nil {
		p.Fields["model_name"] = json.RawMessage(`""`)
	}
	body, err := json.Marshal(p.Fields)
	if err != nil {
		return q, err
	}

	req := c.newRequest()
	if err := req.Parse(fields, body); err != nil {
		return q, withoutPosition(err)
	}
	if err := req.Resolve(); err != nil {
		return q, err
	}
	c.model = req.Model()
	q.key = req.Group()
	if q.key.Model == "" && p.Fields["routing_group"] == nil {
		q.key.RoutingGroup = ""
	}
	q.ignored = req.IgnoredFields(fields, body)
	q.Query, err = validate(req)
	return q, err
}

// withoutPosition drops the position from a parser's error, because it is not one in the user's text.
func withoutPosition(err error) error {
	text := err.Error()
	if at, ok := errors.AsType[*wire.Error](err); ok {
		text = strings.TrimSuffix(text, " at "+at.At)
	}
	return fmt.Errorf("invalid field in the prompt: %s", text)
}

// groupsToSearch returns the group that key names. Without a model, it returns that of the worker, or else all
// that fit the key, in the order of their names.
func (c *call) groupsToSearch(view *catalog.View, key catalog.GroupKey, instance string) ([]*catalog.Group, error) {
	fits := func(g *catalog.Group) bool {
		return g.Key == catalog.GroupKey{Model: cmp.Or(key.Model, g.Key.Model), RoutingGroup: cmp.Or(key.RoutingGroup, g.Key.RoutingGroup)}
	}
	if w, ok := view.Worker(instance); ok && fits(w.Group) {
		return []*catalog.Group{w.Group}, nil
	}
	all := slices.SortedFunc(slices.Values(view.Groups()), func(a, b *catalog.Group) int {
		return cmp.Or(cmp.Compare(a.Key.Model, b.Key.Model), cmp.Compare(a.Key.RoutingGroup, b.Key.RoutingGroup))
	})
	all = slices.DeleteFunc(all, func(g *catalog.Group) bool { return g.Key.RoutingGroup == api.RefusedGroup }) // it has no model
	groups := slices.DeleteFunc(slices.Clone(all), func(g *catalog.Group) bool { return !fits(g) })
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
	switch {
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
		name := client.Printable(g.Key.Model)
		if g.Key.RoutingGroup != "default" {
			name += " (routing group " + client.Printable(g.Key.RoutingGroup) + ")"
		}
		names = append(names, name)
	}
	if more := len(groups) - len(names); more > 0 {
		names = append(names, fmt.Sprintf("and %d more", more))
	}
	return "registered models: " + strings.Join(names, ", ")
}

// rank scores a query in one group, and finds the best rank of the named worker, or of all if instance is empty.
func (c *call) rank(g *catalog.Group, q *query.Query, instance string) (*ranking, error) {
	defer c.releaseLimits() // each read is admitted on its own
	found, err := c.score(g, q)
	if err != nil {
		return nil, err
	}
	r := &ranking{group: g, instance: instance}
	r.scores, _ = c.writer.Append(nil, nil, c.req, &q.Limits, found)
	r.marked = found.Completeness.Partial || found.Completeness.Stale || found.Doubts != nil
	for w := range found.Holders {
		if instance == "" || w.Instance == instance {
			r.takeBetterRank(found, w)
		}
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
