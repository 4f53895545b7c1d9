package local

import (
	"context"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer/budget"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
)

// publishRankLimit keeps this node's state.RankLimit current until ctx is done. The log then enforces it, wherever
// a registration arrives, and also while this node is down.
func (n *Node) publishRankLimit(ctx context.Context) {
	for ctx.Err() == nil {
		if limit, outdated := n.changedRankLimit(); outdated {
			attempt, cancel := context.WithTimeout(ctx, commandTimeout)
			if _, err := n.propose(attempt, state.Command{RankLimit: &limit}); err != nil {
				n.log.Debug("cannot commit this node's limit of ranks; trying again", "error", err)
			}
			cancel()
		}
		_ = transport.Sleep(ctx, transport.UntilNextRound(time.Now(), time.Second))
	}
}

func (n *Node) changedRankLimit() (_ state.RankLimit, outdated bool) {
	v, u := n.View(), n.usage()
	self, isMember := v.Member(n.cfg.Name)
	if !isMember || u.Budget == 0 || !v.Supports(state.Protocol15) {
		return state.RankLimit{}, false
	}
	return n.rankLimit(v, u), n.rankHeadroom.Outdated(self.MaxRanks, u, v.Catalog.NumRanks())
}

func (n *Node) rankLimit(v *state.View, u budget.Usage) state.RankLimit {
	limit := state.RankLimit{Member: n.cfg.Name}
	if u.Budget > 0 {
		self, _ := v.Member(n.cfg.Name)
		limit.Ranks = n.rankHeadroom.Limit(self.MaxRanks, u, v.Catalog.NumRanks())
	}
	return limit
}

// usage is valid before the first periodic sample too.
func (n *Node) usage() budget.Usage {
	u := n.ingest.Usage()
	if process := n.cfg.Ingest.Process; u.Budget == 0 && process != nil {
		u.Budget, u.Needed = process.Memory()
	}
	return u
}

// admitRank refuses a rank that does not fit, without a log entry. It also applies this node's limit before that is
// committed. The log decides among concurrent registrations.
func (n *Node) admitRank(ctx context.Context, worker string, rank uint32) error {
	err := n.checkRankLimit(worker, rank)
	if err == nil || n.deps.Spread == nil || n.deps.Spread.Sync == nil {
		return err
	}
	if n.deps.Spread.Sync(ctx) != nil { // another node may just have removed a rank
		return err
	}
	return n.checkRankLimit(worker, rank)
}

func (n *Node) checkRankLimit(worker string, rank uint32) error {
	v := n.View()
	w, _ := v.Catalog.Worker(worker)
	if slices.ContainsFunc(w.Ranks, func(r catalog.Rank) bool { return r.Rank == rank }) {
		return nil
	}
	return v.LowestRankLimit(n.rankLimit(v, n.usage())).Admit(v.Catalog.NumRanks())
}
