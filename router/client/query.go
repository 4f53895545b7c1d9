package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"sync"

	"github.com/kvcluster/kvcluster/router/api"
)

// Query is a request for the number of leading prompt tokens that each worker holds.
type Query struct {
	Model string `json:"model_name"`
	Group string `json:"routing_group,omitempty"` // "" = default
	// Tokens is the tokenized prompt. Set either Tokens or Hashes.
	Tokens []uint32 `json:"token_ids,omitzero"`
	// Hashes are local block hashes (package blockhash), which already include Lora and Salt.
	Hashes []uint64 `json:"block_hashes,omitzero"`
	Lora   string   `json:"lora_name,omitempty"`
	Salt   string   `json:"cache_salt,omitempty"`
	// Multimodal names the images, audio and video among Tokens, in order and without overlap.
	Multimodal []Media `json:"multimodal,omitempty"`
	// TopK limits the result to the best ranks; 0 = no limit.
	TopK int `json:"top_k,omitempty"`
	// Candidates limits the result to these workers; nil = all.
	Candidates []api.ID `json:"candidates,omitzero"`
	// Prefixes asks for api.Score.Prefixes or api.RankScores.Prefixes.
	Prefixes bool `json:"prefixes,omitempty"`
	// Sources asks Query for up to that many api.Scores.Sources, and implies Prefixes. TopK and Candidates do not limit them.
	Sources int `json:"sources,omitempty"`
	// ExternalApart makes QueryRanks fill RankScores.External.
	ExternalApart bool `json:"-"`
	// Hashed spares Options.HashBlocks its work if the caller already has the result. It may continue beyond Tokens.
	Hashed Blocks `json:"-"`
	// Whole is set if QueryRanks gets only the beginning of a prompt. It keeps the match share true.
	Whole api.WholePrompt `json:"-"`
	// Uncounted keeps a query that is no user's request, such as a probe, out of api.Misses and api.Matches.
	Uncounted bool `json:"-"`
	// SentBefore is the value of api.SentBeforeHeader, in blocks; 0 = none.
	SentBefore uint32 `json:"-"`
	// LowerBound sends api.LowerBoundHeader.
	LowerBound bool `json:"-"`
	// HeldBefore is the value of api.HeldBeforeHeader; nil = none.
	HeldBefore *api.HeldBefore `json:"-"`
	// Sketch is the value of api.SketchHeader; "" = none.
	Sketch string `json:"-"`
}

// Media is a multimodal item of a prompt: the engine's identifier for it, and its placeholder tokens.
type Media struct {
	Identifier string `json:"identifier"`
	Offset     int    `json:"offset"`
	Length     int    `json:"length"`
}

// Query returns the scores of a prompt. It retries on the next node after a connection
// failure, a timeout or a 5xx status, unless such retries keep failing. It does not retry
// after ErrOverloaded. A partial or stale result is not an error: check
// Scores.Complete. A retry is Uncounted if a node may have served an earlier attempt.
//
// The prompt is sent as api.PackedQuery to a node that has offered it, and otherwise as JSON.
// See also Options.HashBlocks.
func (c *Client) Query(ctx context.Context, q Query) (*api.Scores, error) {
	r, err := q.call()
	if err != nil {
		return nil, err
	}
	res, err := c.query(ctx, r)
	if err != nil {
		return nil, err
	}
	return parseScores(res.body)
}

func (q Query) call() (call, error) {
	path := "/query"
	switch {
	case q.Hashes != nil && q.Tokens != nil:
		return call{}, fmt.Errorf("%w: set either Tokens or Hashes, not both", ErrBadRequest)
	case q.Hashes != nil:
		path = "/query_by_hash"
	case q.Tokens == nil:
		q.Tokens = []uint32{}
	}
	return call{method: http.MethodPost, path: path, query: &q, uncounted: &q.Uncounted, readOnly: true}, nil
}

func parseScores(body []byte) (*api.Scores, error) {
	var scores api.Scores
	if err := decode("the query", body, &scores); err != nil {
		return nil, err
	}
	if scores.Instances == nil {
		return nil, errors.New("query response has no instances field: check that the address belongs to a kvcluster node")
	}
	return &scores, nil
}

// attempt sends a call to one node, a query in the best encoding that the node accepts.
func (c *Client) attempt(ctx context.Context, at uint32, r call, out any) (err error) {
	if r.query == nil {
		return c.once(ctx, at, r, out)
	}
	window := &c.pools[at].queries
	if !window.enter() {
		return errWithheld
	}
	defer func() { window.leave(err) }()
	if hashed, ok := c.withHashes(at, r); ok {
		if err := c.sendQuery(ctx, at, hashed, out); err != errNeedsTokens {
			return err
		}
	}
	return c.sendQuery(ctx, at, r, out)
}

func (c *Client) sendQuery(ctx context.Context, at uint32, r call, out any) (err error) {
	if p := &c.packing[at]; p.accepted.Load() {
		packed := r
		packed.contentType = api.PackedQuery
		packed.body, packed.prompt, err = r.query.pack()
		if err != nil {
			return err
		}
		err = c.once(ctx, at, packed, out)
		// A gateway may reset the connection instead of reading the body. A slow node must not get the costlier JSON.
		if errors.Is(err, ErrNoServer) && ctx.Err() == nil && !errors.Is(err, errSilent) {
			p.accepted.Store(false)
		}
		if status, ok := errors.AsType[*Error](err); !ok || status.Status != http.StatusUnsupportedMediaType {
			return err
		}
		p.refuse()
	}
	r.body, err = json.Marshal(r.query)
	if err != nil {
		return err
	}
	return c.once(ctx, at, r, out)
}

// QueryRanks is Query for callers that need the score of every rank in a large fleet. It asks for
// api.CompactScores, and converts JSON, which arrives if a gateway replaces the Accept header. While the registered
// ranks stay the same, results share one Table.
func (c *Client) QueryRanks(ctx context.Context, q Query) (*api.RankScores, error) {
	r, err := q.call()
	if err != nil {
		return nil, err
	}
	key := indexGroup{q.Model, q.Group}
	known := c.tables.get(key)
	r.accept = api.CompactScores + api.CompactScoresDoubts + ", application/json"
	if q.ExternalApart {
		r.accept = api.CompactScoresExternal + api.CompactScoresDoubts + ", application/json"
	}
	r.header = http.Header{}
	if known != nil {
		r.header[api.RankTableHeader] = []string{strconv.FormatUint(known.ID, 10)}
	}
	if q.Whole.Blocks > 0 {
		r.header[api.WholePromptHeader] = []string{q.Whole.String()}
	}
	res, err := c.query(ctx, r)
	if err != nil {
		return nil, err
	}
	if res.header.Get("Content-Type") != api.CompactScores {
		scores, err := parseScores(res.body)
		if err != nil {
			return nil, err
		}
		return scores.ByRank(), nil
	}
	scores, err := api.ParseCompactScores(res.body, known)
	if err == nil && scores.Table != known {
		scores.Table = c.tables.put(key, scores.Table)
	}
	return scores, err
}

type indexGroup struct{ model, group string }

// maxTables bounds the tables of models that are no longer queried.
const maxTables = 1024

// rankTables holds the last table of each index group.
type rankTables struct {
	mu     sync.Mutex // guards tables
	tables map[indexGroup]*api.RankTable
}

func (t *rankTables) get(key indexGroup) *api.RankTable {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.tables[key]
}

// put returns the stored table, so that concurrent queries end up with the same one.
func (t *rankTables) put(key indexGroup, table *api.RankTable) *api.RankTable {
	t.mu.Lock()
	defer t.mu.Unlock()
	if old := t.tables[key]; old != nil && old.ID == table.ID {
		return old
	}
	if t.tables == nil || len(t.tables) == maxTables {
		t.tables = map[indexGroup]*api.RankTable{}
	}
	t.tables[key] = table
	return table
}
