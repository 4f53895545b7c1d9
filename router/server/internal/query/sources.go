package query

import (
	"cmp"
	"encoding/json"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/internal/wire"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// pullEndpoints describes the ranks of one view that have a pull address of their own. It is immutable.
type pullEndpoints struct {
	index  uint64                    // of the view
	byRank map[api.RankID]api.Source // without the prefixes
}

func (n *Names) pullEndpoints(v *catalog.View) *pullEndpoints {
	if last := n.endpoints.Load(); last != nil && last.index == v.Index {
		return last
	}
	var claims api.PullClaims[api.Source]
	for _, w := range v.Workers() {
		for _, r := range w.Ranks {
			if !r.IsPool() {
				source := api.Source{Instance: w.Name, Rank: r.Rank, ModelPath: r.ModelPath, Draining: w.Drainers != 0}
				claims.Add(api.Registration{ServingURL: r.ServingURL, PullAddress: r.PullAddress}, r.Rank, source)
			}
		}
	}
	e := &pullEndpoints{index: v.Index, byRank: map[api.RankID]api.Source{}}
	for address, source := range claims.Undisputed {
		source.Host = address.Host
		source.Port = address.Port
		e.byRank[api.RankID{Instance: api.ID(source.Instance), Rank: source.Rank}] = source
	}
	n.endpoints.Store(e)
	return e
}

// bestSources returns up to n ranks that hold the prompt in a tier from which a peer can pull, and never nil. It
// requires indexer.OwnPrefixes.
func (r *Result) bestSources(n int, endpoints *pullEndpoints) []api.Source {
	sources := []api.Source{}
	for p := range r.All {
		own := r.Own(p)
		if own[indexer.Host] == 0 && own[indexer.Disk] == 0 {
			continue
		}
		id := api.RankID{Instance: api.ID(r.Roster.workerAt(p).Instance), Rank: r.Roster.Ranks[p].Number}
		if source, ok := endpoints.byRank[id]; ok {
			source.CPU = r.Tokens(own[indexer.Host])
			source.Disk = r.Tokens(own[indexer.Disk])
			sources = append(sources, source)
		}
	}
	slices.SortStableFunc(sources, func(a, b api.Source) int {
		return cmp.Or(cmp.Compare(b.CPU, a.CPU), cmp.Compare(b.Disk, a.Disk))
	})
	return sources[:min(len(sources), n)]
}

// appendSources appends the field "sources" to a JSON object, unless sources is nil.
func appendSources(b []byte, sources []api.Source) []byte {
	if sources == nil {
		return b
	}
	list, _ := json.Marshal(sources) // strings and numbers always encode
	return append(wire.AppendKey(b, "sources"), list...)
}
