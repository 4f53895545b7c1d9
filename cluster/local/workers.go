package local

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer/budget"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
)

// Register adds one rank of a worker. It returns once the catalog has the rank, without waiting for the
// stream to connect. In a cluster the leader assigns the stream, unless the engines connect to this node.
func (n *Node) Register(ctx context.Context, r catalog.Registration) error {
	if err := n.admitRank(ctx, r.Worker, r.Rank); err != nil {
		return err
	}
	return n.proposeRank(ctx, r, 0)
}

// CatchUp returns once this node's view has every change that was committed before the call.
func (n *Node) CatchUp(ctx context.Context) error {
	_, err := n.propose(ctx, state.Command{DrainWorker: &catalog.Drain{}}) // it changes nothing, in any release
	if errors.Is(err, catalog.ErrNotFound) {
		return nil
	}
	return err
}

// Replace gives an incarnation of a rank another registration in one Raft entry. See catalog.Replace.
func (n *Node) Replace(ctx context.Context, r catalog.Registration, incarnation uint64) error {
	return n.proposeRank(ctx, r, incarnation)
}

func (n *Node) proposeRank(ctx context.Context, r catalog.Registration, replaces uint64) error {
	ingestNode := n.cfg.Name
	if n.deps.Spread != nil && !catalog.Binds(r.Endpoint) {
		ingestNode = ""
	}
	_, err := n.propose(ctx, state.Command{Register: &state.Registration{Registration: r, Node: ingestNode, EvenStripes: true, Replaces: replaces}})
	return err
}

// Unregister removes a worker or a rank. It returns once this node has purged the retired slots. If ctx
// ends first, it returns ctx's error and the removal continues.
func (n *Node) Unregister(ctx context.Context, u catalog.Unregistration) error {
	r, err := n.propose(ctx, state.Command{Unregister: &state.Unregister{Unregistration: u}})
	if err != nil {
		return err
	}
	for {
		changed := n.changed.Next()
		waiting := n.View().ToPurge[n.cfg.Name]
		if !slices.ContainsFunc(waiting, func(w catalog.Retired) bool { return slices.Contains(r.Retired, w) }) {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("unregister %s: its blocks are no longer credited; freeing them goes on: %w", u.Worker, ctx.Err())
		case <-changed:
		}
	}
}

// DrainWorker makes a worker unroutable, or undoes that. It returns when this node's view has the
// change.
func (n *Node) DrainWorker(ctx context.Context, d catalog.Drain) error {
	if d.Period.End > d.Period.Start { // an older member would drain at once
		if err := n.View().RequireProtocol(state.Protocol16, "a gradual drain"); err != nil {
			return err
		}
	}
	_, err := n.propose(ctx, state.Command{DrainWorker: &d})
	return err
}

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
	if !isMember || u.Budget == 0 {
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
