package client

import (
	"context"
	"net/http"
	"strconv"
	"sync"

	"github.com/kvcluster/kvcluster/router/api"
)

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
