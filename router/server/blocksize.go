package server

import (
	"fmt"
	"net/http"
	"strconv"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// negotiateHashes implements api.BlockSizeHeader. g must be the group that the query is then scored in.
func (c *call) negotiateHashes(g *catalog.Group, q *query.Query) error {
	offer := ""
	if !c.router.needsTokens(g) {
		offer = strconv.FormatUint(uint64(g.BlockSize), 10)
		c.w.Header()[api.BlockSizeHeader] = []string{offer}
	}
	if sent := c.r.Header.Get(api.BlockSizeHeader); sent != "" && sent != offer && q.Kind != query.Tokens {
		return &apiError{
			status: http.StatusPreconditionFailed,
			text:   fmt.Sprintf("hashes of the block size in %s cannot replace this prompt's tokens now; send token_ids to /query", api.BlockSizeHeader),
		}
	}
	return nil
}

// needsTokens reports whether a prompt's tokens serve for more than its plain hashes. With look-ahead they give a
// second path, and Config.OnPrompt uses them for healing, pools and window-only models.
func (r *Router) needsTokens(g *catalog.Group) bool {
	if r.cluster.Bigram(g.ID) {
		return true
	}
	return r.cfg.OnPrompt != nil && (r.cfg.WantsPrompts == nil || r.cfg.WantsPrompts(g.ID))
}
