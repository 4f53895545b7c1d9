package router

import (
	"net/http"
	"strconv"
	"strings"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
)

func wantsCompact(r *http.Request) bool {
	return strings.Contains(r.Header.Get("Accept"), api.CompactScores)
}

// respondCompact responds with api.CompactScores. A rank's number is its place.
func (c *call) respondCompact(s *searcher, found *scores) {
	runs, last := s.runs[:0], depths{}
	apart := strings.Contains(c.r.Header.Get("Accept"), api.CompactScoresExternal)
	var external []uint64
	for p, d := range found.board.all {
		if n := len(runs) - 1; n >= 0 && runs[n].End == int(p) && *d == last {
			runs[n].End++
			continue
		}
		last = *d
		gpu := found.tokens(d[0])
		cpu := max(gpu, found.tokens(d[1]))
		runs = append(runs, api.Run{First: int(p), End: int(p) + 1, Tiers: api.Tiers{GPU: gpu, CPU: cpu, Disk: max(cpu, found.tokens(d[len(d)-1]))}})
		if apart {
			external = append(external, runs[len(runs)-1].Disk-max(cpu, found.tokens(d[indexer.Disk])))
		}
	}
	s.runs = runs
	known, _ := strconv.ParseUint(c.r.Header.Get(api.RankTableHeader), 10, 64) // an invalid header names no table
	out := api.RankScores{Table: found.names.rankTable(), Runs: runs, Partial: found.Partial, Stale: found.Stale, External: external}
	c.out = out.AppendCompact(c.out[:0], known)
	c.send(http.StatusOK, api.CompactScores, c.out)
}

// rankTable returns the ranks by place.
func (g *groupNames) rankTable() *api.RankTable {
	g.tableOnce.Do(func() {
		ranks := make([]api.RankID, len(g.ranks))
		for p := range g.ranks {
			ranks[p] = api.RankID{Instance: api.ID(g.ranks[p].instance), Rank: g.ranks[p].rank}
		}
		g.table = api.NewRankTable(ranks)
	})
	return g.table
}
