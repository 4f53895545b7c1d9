package router

import (
	"fmt"
	"net/http"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// instanceHits is one instance's entry in a Mooncake response. total is the maximum over its ranks. Blocks of
// different ranks are never combined into one prefix, because no rank could use it.
type instanceHits struct {
	name  string
	total indexer.Prefix
	ranks []rankHits
}

type rankHits struct {
	rank uint32
	indexer.Prefix
	walk depths
}

// draftOrCurrent distinguishes Mooncake's first draft from its current JSON dialect. The draft has neither
// tenants nor block sizes, and the current dialect requires a block size.
func (q *request) draftOrCurrent() error {
	if q.present&set(fBlockSize, fTenant, fInstance, fCacheSalt) == 0 {
		q.dialect = mooncakeA
		return nil
	}
	return q.require(fBlockSize)
}

// outOfScope handles a Mooncake query whose model, tenant or block size matches no index group. The JSON
// dialects leave this case unspecified, so it is an error there. The msgpack dialect requires an empty
// response. done reports that a response was sent.
func (c *call) outOfScope(g *catalog.Group, known bool) (done bool, err error) {
	q := c.req
	if q.dialect == mooncakeC {
		if err := q.require(fBlockSize); err != nil {
			return false, err
		}
	}
	k := q.group()
	switch {
	case q.has(fBlockSize) && q.blockSize == 0:
		return false, &apiError{status: http.StatusBadRequest, text: "block_size must be above 0", field: "block_size"}
	case known && (!q.has(fBlockSize) || q.blockSize == g.BlockSize):
		return false, nil
	}
	marks, err := c.announceStaleness()
	switch {
	case err != nil:
		return false, err
	case q.dialect == mooncakeC:
		return true, c.respondInstances(nil, &scores{Completeness: marks})
	case !known:
		return false, &apiError{status: http.StatusNotFound, text: fmt.Sprintf("no indexer for model=%s tenant_id=%s", k.Model, k.RoutingGroup), field: "model"}
	}
	return false, &apiError{
		status: http.StatusBadRequest, field: "block_size",
		text: fmt.Sprintf("block_size mismatch for model=%s tenant_id=%s: existing=%d, requested=%d", k.Model, k.RoutingGroup, g.BlockSize, q.blockSize),
	}
}

// respondMooncake responds in one of Mooncake's three dialects.
func (c *call) respondMooncake(s *searcher, found *scores, l *limits) (err error) {
	list := c.router.countHits(s, found)
	if l.topK == 0 && c.req.dialect != mooncakeA {
		list = withMisses(list, found.names, l, c.req.dialect == mooncakeC)
	}
	if found.Completeness, err = c.complete(s); err != nil {
		return err
	}
	if c.req.dialect == mooncakeC {
		return c.respondInstances(list, found)
	}
	key, inside := "data", found.Completeness
	if c.req.dialect == mooncakeB {
		key = c.req.group().RoutingGroup
	}
	b := append(c.out[:0], '{')
	b = append(appendKey(b, key), '{')
	for i := range list {
		b = append(appendKey(b, list[i].name), '{')
		b = appendInstanceHits(b, &list[i], found)
		if c.req.dialect == mooncakeB { // the top level may hold only tenants
			b = appendCompleteness(b, inside)
		}
		b = append(b, '}')
	}
	b = append(b, '}')
	if c.req.dialect == mooncakeA {
		b = appendCompleteness(b, inside)
	}
	c.out = append(b, '}')
	c.json(http.StatusOK, c.out)
	return nil
}

func appendInstanceHits(b []byte, h *instanceHits, s *scores) []byte {
	b = appendUintField(b, "longest_matched", s.tokens(h.total.Length))
	b = appendUintField(b, "GPU", s.tokens(h.total.Device))
	b = append(appendKey(b, "DP"), '{')
	for _, r := range h.ranks {
		b = appendRank(b, r.rank, s.tokens(r.Device))
	}
	b = append(b, '}')
	b = appendUintField(b, "CPU", s.tokens(h.total.Host))
	return appendUintField(b, "DISK", s.tokens(h.total.Lower))
}

// countHits counts the hits of every rank on the board, with one RPC per path.
func (r *Router) countHits(s *searcher, found *scores) []instanceHits {
	s.rows, s.prefixes = s.rows[:0], s.prefixes[:0]
	for p, d := range found.board.all {
		s.rows = append(s.rows, indexer.Row{Slot: found.names.ranks[p].slot, Depth: d[len(d)-1]})
	}
	if len(s.rows) == 0 {
		return nil
	}
	for _, locals := range found.paths {
		if len(locals) > 0 {
			for _, query := range r.queries(found.names.group, locals) {
				s.prefixes = s.Prefixes(query, s.rows, s.prefixes)
			}
		}
	}
	still := r.slotCheck(found.names)
	var out []instanceHits
	i := -1
	for p, d := range found.board.all {
		i++
		name := &found.names.ranks[p]
		if !still(name) {
			continue
		}
		var h indexer.Prefix
		for k := i; k < len(s.prefixes); k += len(s.rows) {
			h.Raise(s.prefixes[k])
		}
		h = wholeChunkPrefix(h, d[indexer.Device], found.names.group.Traits)
		if n := len(out); n == 0 || out[n-1].name != name.instance {
			out = append(out, instanceHits{name: name.instance})
		}
		in := &out[len(out)-1]
		in.total.Raise(h)
		in.ranks = append(in.ranks, rankHits{name.rank, h, *d})
	}
	return out
}

// withMisses adds zeros for the registered instances that have no hit, as the conductors do.
// With allRanks it also adds the ranks that have none.
func withMisses(list []instanceHits, names *groupNames, l *limits, allRanks bool) []instanceHits {
	var out []instanceHits
	ranks := make([]rankHits, 0, len(names.ranks))
	for i := 0; i < len(names.ranks); {
		h, first := instanceHits{name: names.ranks[i].instance}, len(ranks)
		if len(list) > 0 && list[0].name == h.name {
			h, list = list[0], list[1:]
		}
		for hits := h.ranks; i < len(names.ranks) && names.ranks[i].instance == h.name; i++ {
			r := rankHits{rank: names.ranks[i].rank}
			if len(hits) > 0 && hits[0].rank == r.rank {
				r, hits = hits[0], hits[1:]
			}
			ranks = append(ranks, r)
		}
		if allRanks {
			h.ranks = ranks[first:]
		}
		if l.allows(h.name) {
			out = append(out, h)
		}
	}
	return out
}
