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

// ErrOnlySelf is a fault of the configuration that shows when the node looks for the others.
var ErrOnlySelf = errors.New("--seeds lists only this node")

// surveyEvery is how often a node that waits for the others of a new cluster looks at them
// when it hears nothing.
const surveyEvery = time.Second

// agree finds or founds the cluster of a node without data whose seeds are the nodes that a
// cluster begins with. Whatever cluster one of them has is joined. One is founded only when
// all have answered and none has any, by the first of them by name: all see the same names,
// and a node that has lost its disk keeps its own. So a founder that comes back with an
// empty disk joins what it founded, or waits for those who know of it.
func agree(ctx context.Context, seeds []string, g *gossip.Gossip, waits func(string), logger *slog.Logger) (id string, found bool, err error) {
	changed, t := g.Watch(), time.NewTicker(surveyEvery)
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
			waits(fmt.Sprintf("admission to the existing cluster: %v", err))
		case err != nil:
			waits(fmt.Sprintf("all of --seeds to respond before bootstrap, because an unreachable seed may already have a cluster: %v", err))
		case len(others) == 0:
			return "", false, fmt.Errorf("%w: add the other nodes, or omit --seeds to bootstrap a one-node cluster", ErrOnlySelf)
		default:
			first := slices.MinFunc(others, func(a, b gossip.Meta) int { return cmp.Compare(a.Name, b.Name) })
			if g.Meta().Name < first.Name {
				logger.Info("bootstrapping a cluster: all seeds responded, and none belongs to one", "others", len(others))
				return rand.Text(), true, nil
			}
			waits(first.Name + " to bootstrap the cluster")
		}
		select {
		case <-ctx.Done():
			return "", false, ctx.Err()
		case <-changed:
		case <-t.C:
		}
	}
}
