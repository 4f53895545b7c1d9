package node

import (
	"context"
	"encoding/json"
	"log/slog"
	"math"
	"os"
	"time"

	"github.com/kvcluster/kvcluster/cluster/member"
	"github.com/kvcluster/kvcluster/cluster/node/resources"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
)

// measureLoad feeds the meter until ctx ends. resyncWaits is nil on a standalone node.
func (b *backend) measureLoad(ctx context.Context, resyncWaits func() map[string]time.Duration) {
	cards := findCards(os.DirFS("/sys/class/net"))
	b.meter.Run(ctx, func() loadCounters {
		lanes := b.node.Index().Stats().Lanes // first, because it waits for every lane
		c := loadCounters{CPU: resources.CPUTime(), Cores: resources.Cores(), Cards: cards()}
		for _, l := range lanes {
			c.Lanes = append(c.Lanes, l.Busy)
		}
		for _, l := range b.node.Ingest().Loops() {
			c.EventBytes += l.Bytes
			c.Loops = append(c.Loops, l.Busy)
		}
		if r := b.router.Load(); r != nil {
			c.Queries, c.RefusedQueries = r.QueryTotals()
		}
		if resyncWaits != nil {
			c.ResyncWaits = resyncWaits()
		}
		return c
	})
}

// adaptThreads spares a node with pinned lanes, because one that waits for its core could hold the only thread.
func (b *backend) adaptThreads(ctx context.Context, log *slog.Logger) {
	pinned := b.cfg.Index.CPUs != "" || b.cfg.Index.NUMANode >= 0
	if !b.cfg.AdaptThreads || pinned {
		return
	}
	resources.AdaptThreads(ctx, log, func() time.Duration {
		if r := b.router.Load(); r != nil {
			return r.QueryTime()
		}
		return 0
	})
}

// IngestTotals implements server.Cluster.
func (b *backend) IngestTotals() (events uint64, lag indexer.Histogram) {
	_, c := b.node.Ingest().Totals()
	for _, results := range c.Events {
		for _, n := range results {
			events += n
		}
	}
	return events, b.node.Ingest().Lag().Histogram
}

// addLoads gives the live members their loads, where known. loads has those of the other nodes, and gets this node's.
func (b *backend) addLoads(members []api.Member, loads map[string]api.NodeLoad) {
	if own, ok := b.meter.Load(); ok {
		own.MemoryOthers = resources.Others()
		own.Secrets = b.cfg.Router.Access.Files.Faults()
		loads[b.cfg.Name] = withMemory(own, b.node.Ingest().Usage())
	}
	for i, m := range members {
		if l, known := loads[m.Name]; known && m.Alive {
			members[i].Load = &l
		}
	}
}

func withMemory(load api.NodeLoad, u member.Memory) api.NodeLoad {
	load.MemoryFill = math.Round(u.Utilization()*1000) / 1000
	load.MemoryNeeded = u.Needed
	load.MemoryBudget = u.Budget
	if u.IndexLimitIsNearer() {
		load.IndexLimit = u.IndexLimit
	}
	return load
}

// exchangeLoads sets up the exchange of loads between members, and the utilization that the leader sees.
func (b *clusterBackend) exchangeLoads() {
	b.m.SetUtilization(func() float64 {
		own, _ := b.meter.Load()
		return max(own.Card, own.CPU)
	})
	b.m.SetLoad(func() []byte {
		own, ok := b.meter.Load()
		if !ok {
			return nil
		}
		own.MemoryOthers = resources.Others()
		own.Secrets = b.cfg.Router.Access.Files.Faults()
		encoded, _ := json.Marshal(own) // nil, like an unknown load, if a ratio is not finite
		return encoded
	})
	b.peerLoads.Fetch = b.fetchLoad
}

func (b *clusterBackend) fetchLoad(ctx context.Context, name string) (load api.NodeLoad, err error) {
	memory, encoded, err := b.m.Report(ctx, name)
	if err == nil {
		err = json.Unmarshal(encoded, &load)
	}
	return withMemory(load, memory), err
}
