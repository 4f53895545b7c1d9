package server

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/internal/wire"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// textQuery is the query of POST /explore: the prompt's text, combined with the request's other fields.
type textQuery struct {
	query.Query
	key catalog.GroupKey // its parts are empty unless they are named

	// The worker and the rank to explain; empty and nil select the best match.
	instance string
	rank     *uint32

	ignored []string // see api.Exploration
	notes   []string
}

// fits reports whether a group has the parts of its key that q names.
func (q *textQuery) fits(g *catalog.Group) bool {
	return g.Key == catalog.GroupKey{Model: cmp.Or(q.key.Model, g.Key.Model), RoutingGroup: cmp.Or(q.key.RoutingGroup, g.Key.RoutingGroup)}
}

func (q *textQuery) note(format string, args ...any) {
	q.notes = append(q.notes, fmt.Sprintf(format, args...))
}

// parsePromptText also sets c.req to the prompt's query.
func (c *call) parsePromptText(asked *api.ExploreRequest) (*textQuery, error) {
	p, err := parsePastedPrompt(asked.Prompt, asked.Hashes)
	if err != nil {
		return nil, err
	}
	q := &textQuery{}
	if err := q.selectRank(asked, p); err != nil {
		return nil, err
	}
	p.Set("model_name", asked.Model)
	p.Set("routing_group", asked.Group)
	p.Set("lora_name", asked.Lora)
	fields, validate := query.QueryByHashBody, (*query.Request).HashQuery
	if !p.Hashes {
		p.Set("cache_salt", asked.Salt)
		fields, validate = query.QueryBody, (*query.Request).TokenQuery
	} else if asked.Salt != "" || p.Fields["lora_name"] != nil {
		q.note("the adapter and the salt have no effect, because hashes already include them")
	}
	if p.Fields["model_name"] == nil {
		p.Fields["model_name"] = json.RawMessage(`""`)
	}
	body, err := json.Marshal(p.Fields)
	if err != nil {
		return nil, err
	}

	req := c.newRequest()
	if err := req.Parse(fields, body); err != nil {
		return nil, withoutPosition(err)
	}
	if err := req.Resolve(); err != nil {
		return nil, err
	}
	c.model = req.Model()
	q.key = req.Group()
	if q.key.Model == "" && p.Fields["routing_group"] == nil {
		q.key.RoutingGroup = ""
	}
	for _, name := range p.Dropped {
		q.ignored = append(q.ignored, strconv.Quote(name))
	}
	q.ignored = append(q.ignored, req.IgnoredFields(fields, body)...)
	if q.Query, err = validate(req); err != nil {
		return nil, err
	}
	if q.Limits.Restricted {
		q.note("the prompt's field candidates limits the scores to the workers that it lists")
	}
	if q.Limits.TopK > 0 {
		q.note("the prompt's field top_k limits the scores to the best %d", q.Limits.TopK)
	}
	return q, nil
}

// selectRank sets the worker and the rank to explain. It takes instance_id and dp_rank out of the prompt, where they
// act as in a body for /explain.
func (q *textQuery) selectRank(asked *api.ExploreRequest, p pastedPrompt) error {
	var instance api.ID
	var rank *uint32
	if raw := p.Take("instance_id"); raw != nil && json.Unmarshal(raw, &instance) != nil {
		return fmt.Errorf("invalid field in the prompt: instance_id is %.40s; expected a string or a number", raw)
	}
	if raw := p.Take("dp_rank"); raw != nil && json.Unmarshal(raw, &rank) != nil {
		return fmt.Errorf("invalid field in the prompt: dp_rank is %.40s; write it as an integer, such as 0", raw)
	}
	if !asked.Explain {
		if cmp.Or(asked.Instance, instance) != "" || cmp.Or(asked.Rank, rank) != nil {
			q.note("the worker and the rank have no effect, because they only select what is explained")
		}
		return nil
	}
	q.instance = string(cmp.Or(asked.Instance, instance))
	q.rank = asked.Rank
	if instance != "" && q.instance != string(instance) { // the prompt's rank belongs to the prompt's worker
		q.note("worker %s overrides the prompt's field instance_id", q.instance)
		return nil
	}
	if instance != "" {
		q.note("the prompt's field instance_id selects the worker to explain, and does not limit the scores")
	}
	if q.rank == nil && rank != nil {
		q.rank = rank
		q.note("the prompt's field dp_rank selects the rank to explain")
	}
	return nil
}

// withoutPosition drops the position from a parser's error, because it is not one in the user's text.
func withoutPosition(err error) error {
	text := err.Error()
	if at, ok := errors.AsType[*wire.Error](err); ok {
		text = strings.TrimSuffix(text, " at "+at.At)
	}
	return fmt.Errorf("invalid field in the prompt: %s", text)
}
