package node

import (
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server"
)

// Staleness implements server.Cluster.
func (b *clusterBackend) Staleness() (server.Completeness, error) {
	held, age := b.m.Search().Lease()
	if held {
		return server.Completeness{}, nil
	}
	marks := server.Completeness{Stale: true, MapAge: age}
	if b.cfg.Cluster.RefuseStale {
		return marks, fmt.Errorf("%w: %w: node %s cannot confirm that its shard map is current; it may be %v old",
			server.ErrUnavailable, search.ErrStale, b.cfg.Name, age.Round(time.Millisecond))
	}
	return marks, nil
}

// Isolation implements server.Cluster.
func (b *clusterBackend) Isolation() (reason, cause string) { return b.m.Isolation() }

// CutLinks implements server.Cluster.
func (b *clusterBackend) CutLinks() (out []api.CutLink) {
	for _, c := range b.m.CutLinks() {
		out = append(out, api.CutLink(c))
	}
	return out
}
