package node

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/gossip"
)

// ErrOnlySelf is a configuration error: every seed turned out to be this node itself.
var ErrOnlySelf = errors.New("--seeds lists only this node")

// surveyInterval is how often a node that waits for bootstrap polls the seeds if gossip reports no change.
const surveyInterval = time.Second

// joinOrBootstrap chooses the cluster of a node without data whose seeds are the cluster's initial members.
// It returns the cluster ID, and whether this node must bootstrap the cluster.
//
// If any seed belongs to a cluster, the node joins it. A cluster is bootstrapped only after all seeds have
// responded and none has one, and only by the node with the lowest name. All nodes see the same names, and a
// node keeps its name when it loses its disk. The bootstrap node therefore cannot create a second cluster
// after returning with an empty disk: it joins the first one, or waits for the seeds that know it.
func joinOrBootstrap(ctx context.Context, seeds []string, g *gossip.Gossip, reportWait func(string), logger *slog.Logger) (id string, bootstrap bool, err error) {
	changed, t := g.Watch(), time.NewTicker(surveyInterval)
	defer t.Stop()
	for {
		others, err := g.Survey(ctx, seeds)
		if ctx.Err() != nil {
			return "", false, ctx.Err()
		}
		clustered := slices.ContainsFunc(others, func(m gossip.Meta) bool { return m.ClusterID != "" })
		if clustered {
			if id, err = join(ctx, seeds, g, logger); err == nil {
				return id, false, nil
			}
		}
		switch {
		case errors.Is(err, gossip.ErrNameInUse), errors.Is(err, gossip.ErrIdentityInUse):
			return "", false, err
		case clustered:
			reportWait(fmt.Sprintf("admission to the existing cluster: %v", err))
		case err != nil:
			reportWait(fmt.Sprintf("all of --seeds to respond before bootstrap, because an unreachable seed may already have a cluster: %v", err))
		case len(others) == 0:
			return "", false, fmt.Errorf("%w: add the other nodes, or omit --seeds to bootstrap a one-node cluster", ErrOnlySelf)
		default:
			first := slices.MinFunc(others, func(a, b gossip.Meta) int { return cmp.Compare(a.Name, b.Name) })
			if g.Meta().Name < first.Name {
				logger.Info("bootstrapping a cluster: all seeds responded, and none belongs to one", "others", len(others))
				return rand.Text(), true, nil
			}
			reportWait(first.Name + " to bootstrap the cluster")
		}
		select {
		case <-ctx.Done():
			return "", false, ctx.Err()
		case <-changed:
		case <-t.C:
		}
	}
}
