package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"

	"github.com/kvcluster/kvcluster/router/api"
)

// Query asks how much of a prompt each worker holds.
type Query struct {
	Model string `json:"model_name"`
	Group string `json:"routing_group,omitempty"` // "" = default
	// Tokens is the tokenized prompt. Set either Tokens or Hashes.
	Tokens []uint32 `json:"token_ids,omitzero"`
	// Hashes are local block hashes (package blockhash), which already include Lora and Salt.
	Hashes []uint64 `json:"block_hashes,omitzero"`
	Lora   string   `json:"lora_name,omitempty"`
	Salt   string   `json:"cache_salt,omitempty"`
	// TopK limits the result to the best ranks; 0 = no limit.
	TopK int `json:"top_k,omitempty"`
	// Candidates limits the result to these workers; nil = all.
	Candidates []api.ID `json:"candidates,omitzero"`
}

// Query returns the scores of a prompt. It retries on the next node after a connection
// failure, a timeout or a 5xx status. A partial or stale result is not an error: check
// Scores.Complete.
func (c *Client) Query(ctx context.Context, q Query) (*api.Scores, error) {
	path := "/query"
	switch {
	case q.Hashes != nil && q.Tokens != nil:
		return nil, fmt.Errorf("%w: set either Tokens or Hashes, not both", ErrBadRequest)
	case q.Hashes != nil:
		path = "/query_by_hash"
	case q.Tokens == nil:
		q.Tokens = []uint32{}
	}
	body, err := json.Marshal(q)
	if err != nil {
		return nil, err
	}
	var scores api.Scores
	if err := c.do(ctx, call{method: http.MethodPost, path: path, body: body, readOnly: true}, &scores); err != nil {
		return nil, err
	}
	if scores.Instances == nil {
		return nil, errors.New("query response has no instances field: check that the address belongs to a kvcluster node")
	}
	return &scores, nil
}
