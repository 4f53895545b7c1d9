package server

import (
	"fmt"
	"net/http"
	"strconv"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// query serves POST /query: scores of a prompt given as tokens.
func (c *call) query() error { return c.serveQuery(query.QueryBody, (*query.Request).TokenQuery) }

// queryByHash serves POST /query_by_hash: scores of a prompt given as hashes.
func (c *call) queryByHash() error {
	return c.serveQuery(query.QueryByHashBody, (*query.Request).HashQuery)
}

// serveQuery takes a query through the stages of package query.
func (c *call) serveQuery(body query.Body, validate func(*query.Request) (query.Query, error)) error {
	req, err := c.parse(body, true)
	if err != nil {
		return err
	}
	q, err := validate(req)
	if err != nil {
		return err
	}

	view := c.router.cluster.View()
	c.announceCatalog(view)
	g, known := view.Group(req.Group())
	if !known || q.BlockSize != 0 && q.BlockSize != g.BlockSize {
		return c.respondWithoutGroup(g, q.BlockSize)
	}
	if err := c.negotiateHashes(g, &q); err != nil {
		return err
	}
	found, err := c.score(g, &q)
	if err != nil {
		return err
	}

	var mediaType string
	c.out, mediaType = c.writer.Append(c.out[:0], c.r.Header, req, &q.Limits, found)
	c.send(http.StatusOK, mediaType, c.out)
	return nil
}

// score reads the index. The result is valid until the response is sent.
func (c *call) score(g *catalog.Group, q *query.Query) (found *query.Result, err error) {
	r := c.router
	if q.Kind == query.Tokens && r.cfg.OnPrompt != nil {
		r.cfg.OnPrompt(g.ID, q.LeadingText(), q.Lora, q.Salt)
	}
	var hints query.Hints
	if h := r.hints.Load(); h != nil && c.req.Dialect == query.Dynamo {
		hints = *h
	}
	c.chargePrompt(&q.Prompt, g.BlockSize)
	if err := c.beginSearch(g, &q.Limits); err != nil {
		return nil, err
	}
	found = c.search.Score(g, q, query.DetailsFor(c.req.Dialect, q), hints)
	asText := !query.WantsCompact(c.req.Dialect, c.r.Header)
	found.Completeness, err = c.endSearch(found.Hinted, asText)
	if err == nil {
		c.count(g, q, found)
		c.announceOwners(g, found.Path)
	}
	found.Path = nil
	found.SecondPath = nil
	// Text for all workers of a large fleet costs several times their scores.
	if err == nil && asText && q.Limits.TopK == 0 && c.ticket.Return(c.r.Context()) != nil {
		err = errClientLeft
	}
	return found, err
}

// announceOwners implements api.OwnersHeader.
func (c *call) announceOwners(g *catalog.Group, path []uint64) {
	if len(path) == 0 || len(c.r.Header[api.ClusterHeader]) == 0 {
		return
	}
	layout := c.router.cluster.Layout()
	partition := layout.Partition(g.ID, path[0])
	if owners := c.router.cluster.BetterOwners(partition); len(owners) > 0 {
		hint := api.OwnerHint{Partitions: layout.Partitions, Partition: partition, Group: g.ID, BlockSize: g.BlockSize, Owners: owners}
		c.w.Header()[api.OwnersHeader] = []string{hint.String()}
	}
}

// BeforeWait implements query.Borrower.
func (c *call) BeforeWait() {
	if c.route.query && !c.req.InBody {
		c.releaseBody()
	}
	c.ticket.StepAway()
}

// respondWithoutGroup responds to a query for an unknown index group, or for g with another block size. Mooncake's
// msgpack dialect requires an empty response. Its JSON dialects leave the case open, so it is an error there too.
func (c *call) respondWithoutGroup(g *catalog.Group, blockSize uint32) error {
	marks, err := c.announceStaleness()
	switch k := c.req.Group(); {
	case err != nil:
		return err
	case c.req.Dialect == query.Dynamo:
		return noIndexer(k)
	case c.req.Dialect == query.MooncakeMsgpack:
		c.out = query.AppendConductorHead(c.out[:0], &marks, nil, 0)
		c.send(http.StatusOK, "application/msgpack", c.out)
		return nil
	case g == nil:
		return &apiError{
			status: http.StatusNotFound,
			text:   fmt.Sprintf("no indexer for model=%s tenant_id=%s", k.Model, k.RoutingGroup),
			field:  "model",
		}
	default:
		text := fmt.Sprintf("block_size mismatch for model=%s tenant_id=%s: existing=%d, requested=%d", k.Model, k.RoutingGroup, g.BlockSize, blockSize)
		return &apiError{status: http.StatusBadRequest, text: text, field: "block_size"}
	}
}

func noIndexer(k catalog.GroupKey) error {
	return &apiError{status: http.StatusNotFound, text: fmt.Sprintf("no indexer for model=%s routing_group=%s", k.Model, k.RoutingGroup)}
}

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
