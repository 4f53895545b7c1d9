package node

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/disk"
	"github.com/kvcluster/kvcluster/cluster/gossip"
)

// findCluster returns the ID of this node's cluster, and whether the node should bootstrap that cluster
// unless this has already happened. A node with data stays in its cluster regardless of which seeds respond.
// A node without data waits for its seeds, and bootstraps only if that cannot create a second cluster.
// reportWait receives a description of what the call is waiting for.
func findCluster(ctx context.Context, c *ClusterConfig, dataDir *disk.Dir, g *gossip.Gossip, reportWait func(string), logger *slog.Logger) (id string, bootstrap bool, err error) {
	mayBootstrap := c.InitialMembers || len(c.Seeds) == 0
	switch id = dataDir.Identity().ClusterID; {
	case id != "" && dataDir.HasData():
		return id, mayBootstrap, rejoin(ctx, c.Seeds, dataDir, g, logger) // completes an interrupted bootstrap
	case len(c.Seeds) == 0:
		id, bootstrap = rand.Text(), true
	case c.InitialMembers:
		id, bootstrap, err = joinOrBootstrap(ctx, c.Seeds, g, reportWait, logger)
	default:
		id, err = join(ctx, c.Seeds, g, logger)
	}
	if err != nil {
		return "", false, err
	}
	return id, bootstrap, dataDir.SetClusterID(id)
}

// rejoin contacts the seeds of a node that already belongs to a cluster. The cluster may need this node, so
// it starts even if a seed is unreachable, or another service or cluster has its address. Gossip also tries
// the peers that are saved in the data directory.
func rejoin(ctx context.Context, seeds []string, dataDir *disk.Dir, g *gossip.Gossip, logger *slog.Logger) error {
	if len(seeds) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	err := g.Join(ctx, seeds)
	switch {
	case errors.Is(err, gossip.ErrOtherCluster):
		if len(dataDir.Peers()) == 0 {
			return err // the node is a one-node cluster, and its seeds belong to a different one
		}
		logger.Warn("a seed belongs to another cluster and is ignored; check whether it bootstrapped again after losing its data directory", "error", err)
	case errors.Is(err, gossip.ErrNobody), errors.Is(err, gossip.ErrUnresolved), errors.Is(err, gossip.ErrNotGossip):
		logger.Warn("the seed does not answer; using known peers and retrying", "error", err)
	default:
		return err
	}
	return nil
}

// join returns the ID of the seeds' cluster. It never bootstraps.
func join(ctx context.Context, seeds []string, g *gossip.Gossip, logger *slog.Logger) (id string, err error) {
	logger.Info("joining", "seeds", seeds)
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	if err := joinStarting(ctx, seeds, g); err != nil {
		if errors.Is(err, gossip.ErrNobody) { // a misconfigured seed shows no error, so give the hint here
			err = fmt.Errorf("%w A node needs --data to accept members, and --host to accept them from other machines", err)
		}
		return "", err
	}
	if id, err = awaitClusterID(ctx, seeds, g); err != nil {
		return "", fmt.Errorf("no node at %v belongs to a cluster: start one node with `kvcluster serve --data DIR`, then join it", seeds)
	}
	return id, nil
}

// joinStarting retries for seedStartupWait while no seed listens: a script may start the seed
// and this node at the same moment.
func joinStarting(ctx context.Context, seeds []string, g *gossip.Gossip) error {
	deadline := time.Now().Add(seedStartupWait)
	for {
		err := g.Join(ctx, seeds)
		if !errors.Is(err, gossip.ErrNobody) || time.Now().After(deadline) {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(seedRetry):
		}
	}
}

// seedRetry is the delay between attempts to join a seed that has just started.
const seedRetry = 200 * time.Millisecond

// seedStartupWait is how long a joining node waits for a seed that has just started: once for it to listen,
// and once more for it to bootstrap.
const seedStartupWait = 5 * time.Second

// awaitClusterID returns the ID of the seeds' cluster. It greets them again while they have none.
func awaitClusterID(ctx context.Context, seeds []string, g *gossip.Gossip) (string, error) {
	self := g.Meta().ServerID
	ctx, cancel := context.WithTimeout(ctx, seedStartupWait)
	defer cancel()
	for {
		id := g.Cluster()
		if id != "" && slices.ContainsFunc(g.Peers(), func(p gossip.Peer) bool { return p.Alive && p.ClusterID == id && p.ServerID != self }) {
			return id, nil
		}
		select {
		case <-time.After(seedRetry):
			_ = g.Join(ctx, seeds) // the next round shows the outcome
		case <-ctx.Done():
			return "", ctx.Err()
		}
	}
}

// rememberPeers saves the gossip addresses of live peers whenever the membership changes, so that this node
// finds them after a restart without a seed.
func rememberPeers(ctx context.Context, dataDir *disk.Dir, g *gossip.Gossip) {
	changed := g.Watch()
	for {
		var addrs []string
		for _, p := range g.Peers() {
			if p.Alive && p.ServerID != dataDir.Identity().ServerID {
				addrs = append(addrs, p.Address)
			}
		}
		if len(addrs) > 0 {
			_ = dataDir.SavePeers(addrs) // only a hint; the disk monitor reports a full disk
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}
