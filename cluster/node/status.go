package node

import (
	"cmp"
	"fmt"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/node/resources"
	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server"
)

// Ready implements server.Cluster.
func (b *backend) Ready() api.Readiness {
	if n := b.View().NumWorkers(); n < b.cfg.MinWorkers {
		return api.Readiness{
			Reason:     server.ReasonInitialWorkers,
			WaitingFor: fmt.Sprintf("%d workers to be registered (currently %d)", b.cfg.MinWorkers, n),
		}
	}
	return api.Readiness{Ready: true}
}

// Ready implements server.Cluster.
func (b *clusterBackend) Ready() api.Readiness {
	ok, reason, detail := b.m.Ready()
	if ok {
		return b.backend.Ready()
	}
	if reason == search.NotReadyLease {
		if q := b.m.Control().Quorum(); q.Lack() != "" {
			return api.Readiness{Reason: reason, WaitingFor: q.Lack(), Unreachable: withRaftAddresses(q.Missing)}
		}
	}
	return api.Readiness{Reason: reason, WaitingFor: detail}
}

// Status implements server.Cluster.
func (b *backend) Status() server.NodeStatus { return b.status(b.node.Index().Stats()) }

func (b *backend) status(index indexer.Stats) server.NodeStatus {
	out := server.NodeStatus{
		Status: api.Status{
			Node:           b.cfg.Name,
			Version:        b.cfg.Version,
			CannotLose:     cannotLoseOnlyNode,
			WorkerGate:     api.WorkerGate{Min: b.cfg.MinWorkers},
			Process:        b.describeProcess(index.Lanes),
			RefusedWorkers: b.refusedWorkers(),
		},
		Stats:  index,
		Events: b.countEvents(),
		Lag:    b.node.Ingest().Lag().Histogram,
	}
	if b.node.View().Supports(state.Protocol16) {
		out.Features = []string{api.FeaturePulls, api.FeatureGradualDrain}
	}
	out.Index.Translators, _ = b.node.Ingest().Memory()
	return out
}

func (b *backend) describeProcess(lanes []indexer.LaneStats) *api.Process {
	out := &api.Process{
		Resident:    resources.Resident(),
		MemoryLimit: resources.MemoryLimit(),
		CPUs:        resources.ConfiguredThreads(),
		Placement:   b.cfg.placement(),
	}
	if current := runtime.GOMAXPROCS(0); current < out.CPUs {
		out.ThreadLimit = current
	}
	for _, l := range lanes {
		if l.CPU >= 0 {
			out.PinnedCPUs = append(out.PinnedCPUs, l.CPU)
		}
	}
	return out
}

func (b *backend) countEvents() server.EventCounts {
	_, c := b.node.Ingest().Totals()
	out := server.EventCounts{
		Applied:             map[server.EventResult]uint64{},
		DuplicateStores:     c.DuplicateStores,
		UnknownRemoves:      c.Unknown - c.UnknownLower,
		UnknownLowerRemoves: c.UnknownLower,
	}
	for kind, name := range map[event.Kind]string{event.Stored: "stored", event.Removed: "removed", event.Cleared: "cleared"} {
		for result, n := range c.Events[kind] {
			if n > 0 {
				out.Applied[server.EventResult{Type: name, Status: stream.Result(result).String()}] = n
			}
		}
	}
	return out
}

// lastReading keeps counters whose reading waits for lanes or loops, so that a stalled node can report its stall.
type lastReading[T any] struct{ last atomic.Pointer[T] }

func (l *lastReading[T]) get(stalled bool, read func() T) T {
	if !stalled {
		now := read()
		l.last.Store(&now)
		return now
	}
	return *cmp.Or(l.last.Load(), new(T))
}

// Status implements server.Cluster.
func (b *clusterBackend) Status() server.NodeStatus {
	out := b.status(b.indexStats.get(b.m.Stalled() != "", b.node.Index().Stats))
	reads := b.m.Search().Stats()
	members := b.m.Control().Members()
	out.Cluster = b.describeCluster(b.node.View(), members, &reads)
	out.MapAge = reads.MapAge
	out.CannotLose = cannotLose(b.m.Control().Quorum(), members, out.Cluster.Replicas)
	return out
}

func (b *clusterBackend) describeCluster(v *state.View, members []control.MemberInfo, reads *search.Stats) *api.Cluster {
	b.recentSizes() // otherwise the balance would be as old as the previous request
	c := &api.Cluster{
		ID:             cmp.Or(v.Cluster.ClusterID, "-"),
		MapIndex:       v.Index,
		LeaseHeld:      reads.LeaseHeld,
		MapAgeMs:       uint64(reads.MapAge.Milliseconds()),
		Members:        len(v.Members),
		Replicas:       min(v.Cluster.Replicas, len(v.Members)),
		Protocol:       b.m.Control().Protocol(),
		Balance:        b.m.Balance(balanceAge),
		Striped:        v.StripedPartitions(),
		OwnersPerQuery: reads.OwnersPerQuery,
		LogLag:         b.m.LogLag(),
		Degraded:       b.streams.degraded(),
		Unreadable:     b.m.Search().UnreadableSlots(),
		Changes:        len(v.Jobs),
		Grace:          uint64(b.cfg.Cluster.Grace.Seconds()),
		Stalled:        b.m.Stalled(),
		Disk:           b.describeDisk(),
		Machines:       describeMachines(v, members),
		Shortfalls:     describeShortfalls(b.m.Shortfalls(balanceAge)),
		Zones:          describeZones(v, members),
	}
	alive := aliveMembers(members)
	for _, s := range b.gossip.ForeignNodes() {
		// Only the namesake of a dead member may have bootstrapped again. Any other node just reuses an address.
		if _, member := v.Member(s.Name); member && !alive[s.Name] {
			c.Strangers = append(c.Strangers, fmt.Sprintf("%s (%s) of cluster %s", s.Name, s.HTTP, s.ClusterID))
		}
	}
	for _, m := range members {
		if m.Role == control.RoleLeader {
			c.Leader = m.Name
		}
	}
	for _, m := range v.Members {
		if alive[m.Name] {
			c.Alive++
		}
	}
	for p := range v.Owners {
		ready := v.ReadyReplicas(uint32(p), func(name string) bool { return alive[name] })
		if ready < c.Replicas {
			c.Unready++
		}
		if ready == 0 {
			c.Unowned++
		}
	}
	return c
}

// damageShownFor is how long after the start the status names a discarded snapshot.
const damageShownFor = 10 * time.Minute

func (b *clusterBackend) describeDisk() *api.Disk {
	d := &api.Disk{Free: uint64(max(0, b.disk.FreeSpace())), Full: b.m.DiskFull(), Stalled: b.m.DiskStalled()}
	d.Low = d.Full || b.disk.LowSpace()
	if err := b.m.SnapshotFailure(); err != nil {
		d.SnapshotError = err.Error()
	}
	if time.Since(b.began) < damageShownFor {
		d.DamagedSnapshot = cmp.Or(b.disk.DamagedSnapshot(), b.m.DamagedSnapshot())
	}
	return d
}
