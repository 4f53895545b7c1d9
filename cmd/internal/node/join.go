package node

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/kvcluster/kvcluster/cluster/disk"
	"github.com/kvcluster/kvcluster/cluster/gossip"
)

// findCluster returns the cluster that this node belongs to, and whether it is to found
// it, if that has not been done. A node that has one goes on with it, whoever answers; one
// that has none waits for those that it was told of, and founds where that cannot be a
// second cluster. waits is told for what.
func findCluster(ctx context.Context, c *ClusterConfig, folder *disk.Folder, g *gossip.Gossip, waits func(string), logger *slog.Logger) (id string, found bool, err error) {
	founds := c.Founders || len(c.Seeds) == 0
	switch id = folder.Identity().ClusterID; {
	case id != "" && folder.HasData():
		return id, founds, goOn(ctx, c.Seeds, folder, g, logger) // a founding that was cut short is completed
	case len(c.Seeds) == 0:
		id, found = rand.Text(), true
	case c.Founders:
		id, found, err = agree(ctx, c.Seeds, g, waits, logger)
	default:
		id, err = join(ctx, c.Seeds, g, logger)
	}
	if err != nil {
		return "", false, err
	}
	return id, found, folder.SetClusterID(id)
}

// goOn looks for the cluster of a node that has one at its seeds. The cluster may need this
// node, so a seed that does not answer, or that belongs to another one by now, is no reason to
// end: gossip tries the nodes that the folder remembers as well.
func goOn(ctx context.Context, seeds []string, folder *disk.Folder, g *gossip.Gossip, logger *slog.Logger) error {
	if len(seeds) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	err := g.Join(ctx, seeds)
	switch {
	case errors.Is(err, gossip.ErrOtherCluster):
		if len(folder.Peers()) == 0 {
			return err // it is its whole cluster, and was told to leave it for another one
		}
		logger.Warn("a seed belongs to another cluster and is ignored; check whether it bootstrapped again after losing its data directory", "error", err)
	case errors.Is(err, gossip.ErrNobody), errors.Is(err, gossip.ErrUnresolved):
		logger.Warn("the seed does not answer; using known peers and retrying", "error", err)
	default:
		return err
	}
	return nil
}

// join returns the cluster of the seeds, and never founds one.
func join(ctx context.Context, seeds []string, g *gossip.Gossip, logger *slog.Logger) (id string, err error) {
	logger.Info("joining", "seeds", seeds)
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	if err := joinStarting(ctx, seeds, g); err != nil {
		if errors.Is(err, gossip.ErrNobody) { // what the other side lacks is seen on this one only
			err = fmt.Errorf("%w A node needs --data to accept members, and --host to accept them from other machines", err)
		}
		return "", err
	}
	if id, err = meetCluster(ctx, g); err != nil {
		return "", fmt.Errorf("no node at %v belongs to a cluster: start one node with `kvcluster serve --data DIR`, then join it", seeds)
	}
	return id, nil
}

// joinStarting retries for foundingTime while no seed listens: a script may start the seed
// and this node at the same moment.
func joinStarting(ctx context.Context, seeds []string, g *gossip.Gossip) error {
	deadline := time.Now().Add(foundingTime)
	for {
		err := g.Join(ctx, seeds)
		if !errors.Is(err, gossip.ErrNobody) || time.Now().After(deadline) {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(200 * time.Millisecond):
		}
	}
}

// foundingTime is how long a node that joins waits for the seed to found its cluster, if that
// has only just been started.
const foundingTime = 5 * time.Second

// meetCluster returns the cluster of the nodes that gossip has met.
func meetCluster(ctx context.Context, g *gossip.Gossip) (string, error) {
	self := g.Meta().ServerID
	ctx, cancel := context.WithTimeout(ctx, foundingTime)
	defer cancel()
	changed := g.Watch()
	for {
		for _, p := range g.Peers() {
			if p.Alive && p.ClusterID != "" && p.ServerID != self {
				return p.ClusterID, nil
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return "", ctx.Err()
		}
	}
}

// rememberPeers keeps the addresses of living nodes on disk, so that this one finds them
// after a restart without a seed.
func rememberPeers(ctx context.Context, folder *disk.Folder, g *gossip.Gossip) {
	changed := g.Watch()
	for {
		var addrs []string
		for _, p := range g.Peers() {
			if p.Alive && p.ServerID != folder.Identity().ServerID {
				addrs = append(addrs, p.Address)
			}
		}
		if len(addrs) > 0 {
			_ = folder.SavePeers(addrs) // a hint; a disk that is full is reported by its watcher
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}
