package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/disk"
	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/member"
	"github.com/kvcluster/kvcluster/cluster/node/nodeload"
	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

var (
	_ server.Cluster  = (*clusterBackend)(nil)
	_ server.Searcher = clusterSearcher{}
)

// clusterBackend implements server.Cluster for a cluster member. The embedded backend serves local
// state, and the rest comes from other nodes. All fields except counters are immutable after construction.
type clusterBackend struct {
	backend
	m        *member.Member
	disk     *disk.Dir // the data directory
	gossip   *gossip.Gossip
	streams  *streams                         // the stream status of the whole cluster
	began    time.Time                        // when the node began to serve
	counters atomic.Pointer[blockingCounters] // the latest result of readCounters

	peerLoads nodeload.Peers
	deficits  deficitCache
}

func newClusterBackend(cfg Config, m *member.Member, dataDir *disk.Dir, g *gossip.Gossip) *clusterBackend {
	b := &clusterBackend{backend: backend{node: m.Node(), cfg: cfg}, m: m, disk: dataDir, gossip: g, began: time.Now()}
	b.streams = newStreams(cfg.Name, m, b.backend.Streams)
	b.exchangeLoads()
	return b
}

// NewSearcher implements server.Cluster.
func (b *clusterBackend) NewSearcher() server.Searcher {
	return clusterSearcher{b.m.Search().NewSearcher()}
}

type clusterSearcher struct{ *search.Searcher }

// Completeness implements server.Searcher.
func (s clusterSearcher) Completeness() (server.Completeness, error) {
	c, err := s.Marks()
	if err != nil {
		err = fmt.Errorf("%w: %w", server.ErrUnavailable, err)
	}
	out := server.Completeness{Partial: c.Partial, Stale: c.Stale, MapAge: c.MapAge}
	if c.Partial {
		out.AppendMissing = s.AppendMissing
	}
	return out, err
}

// DumpSlot implements server.Cluster.
func (b *clusterBackend) DumpSlot(ctx context.Context, g indexer.GroupID, s indexer.Slot, incarnation uint64, visit func(indexer.Extent) error) error {
	return b.m.Search().DumpSlot(ctx, g, s, incarnation, visit)
}

// Ready implements server.Cluster.
func (b *clusterBackend) Ready() (bool, server.Wait) {
	ok, reason, detail := b.m.Ready()
	if ok {
		return b.backend.Ready()
	}
	wait := server.Wait{Reason: reason, For: detail}
	if reason == search.NotReadyLease {
		if q := b.m.Control().Quorum(); q.Lack() != "" {
			wait.For, wait.Unreachable = q.Lack(), withRaftAddresses(q.Missing)
		}
	}
	return false, wait
}

// Streams implements server.Cluster.
func (b *clusterBackend) Streams() []server.StreamStatus { return b.streams.all() }

// PauseStream implements server.Cluster.
func (b *clusterBackend) PauseStream(ctx context.Context, worker string, rank uint32) error {
	return b.streams.control(ctx, worker, rank, true)
}

// ResumeStream implements server.Cluster.
func (b *clusterBackend) ResumeStream(ctx context.Context, worker string, rank uint32) error {
	return b.streams.control(ctx, worker, rank, false)
}

// Register implements server.Cluster.
func (b *clusterBackend) Register(ctx context.Context, r catalog.Registration) error {
	return awaitCommit(ctx, b.m.Control().Quorum, func(ctx context.Context) error { return unavailable(b.backend.Register(ctx, r)) })
}

// Unregister implements server.Cluster.
func (b *clusterBackend) Unregister(ctx context.Context, u catalog.Unregistration) error {
	return awaitCommit(ctx, b.m.Control().Quorum, func(ctx context.Context) error { return unavailable(b.backend.Unregister(ctx, u)) })
}

// unavailable wraps every error except the catalog's rejections in server.ErrUnavailable. Such errors come
// from a Raft log that has no leader or no quorum.
func unavailable(err error) error {
	if err == nil || errors.Is(err, catalog.ErrConflict) || errors.Is(err, catalog.ErrNotFound) || errors.Is(err, catalog.ErrInvalid) || errors.Is(err, catalog.ErrExhausted) {
		return err
	}
	return fmt.Errorf("%w: %w", server.ErrUnavailable, err)
}

// aliveMembers reports, by name, whether this node considers a member able to respond.
func aliveMembers(members []control.MemberInfo) map[string]bool {
	out := map[string]bool{}
	for _, m := range members {
		out[m.Name] = out[m.Name] || m.Condition == control.ConditionAlive || m.Condition == control.ConditionLeaving
	}
	return out
}

// Members implements server.Cluster.
func (b *clusterBackend) Members() []server.MemberStatus {
	var out []server.MemberStatus
	members := b.m.Control().Members()
	alive, sizes := aliveMembers(members), b.recentSizes()
	deficits := b.deficits.recent(b.m.Control())
	protocols := map[string]int{}
	for _, p := range b.gossip.Peers() {
		protocols[p.ServerID] = p.HighestProtocol()
	}
	for _, m := range members {
		x := server.MemberStatus{
			Name: m.Name, Address: m.Link, HTTP: m.HTTP, Role: string(m.Role), Phase: string(m.Phase), Boot: m.Boot,
			Alive: alive[m.Name], Reason: m.Reason, MaxProtocol: protocols[m.ServerID], MaxRanks: m.MaxRanks,
			Zone: m.Zone, Machine: m.Machine, Weight: m.Weight, Version: m.Version, Partitions: m.Owned, Sources: m.Sources, Blocks: sizes.Held(m.Name),
		}
		if alive[m.Name] {
			x.Ready = m.Ready
			x.BelowShare = api.BelowShare(deficits[m.Name])
		}
		if q := m.Quarantine; !q.IsZero() {
			x.Quarantine = api.Quarantine{Cause: q.Cause, Share: q.Share()}
			if m.Condition == control.ConditionAlive {
				x.Phase, x.Reason = x.Quarantine.Describe(q.Isolated())
			}
		}
		switch m.Condition {
		case control.ConditionJoining, control.ConditionRefused, control.ConditionStuck:
			x.Phase, x.Alive = string(m.Condition), true
		}
		if !m.Since.IsZero() {
			x.Since = time.Since(m.Since)
		}
		if m.Role == control.RoleNone {
			x.Role = "unknown"
		}
		out = append(out, x)
	}
	return out
}

const (
	// sizesTimeout bounds the wait in Shards for the members' block counts. sizesAge is the maximum age of
	// cached counts.
	sizesTimeout, sizesAge = 500 * time.Millisecond, time.Second
	// balanceAge is the maximum age of the block counts from which the balance is computed.
	balanceAge = 5 * time.Second
	// balanceTimeout bounds the wait for newer counts, so that a hung member cannot delay a scrape.
	balanceTimeout = 100 * time.Millisecond
)

// recentSizes returns the members' block counts, or nil if they are not known yet.
func (b *clusterBackend) recentSizes() *member.Sizes {
	ctx, cancel := context.WithTimeout(context.Background(), balanceTimeout)
	defer cancel()
	return b.m.FreshSizes(ctx, balanceAge)
}

// Shards implements server.Cluster.
func (b *clusterBackend) Shards(ctx context.Context) server.ShardsStatus {
	ctx, cancel := context.WithTimeout(ctx, sizesTimeout)
	defer cancel()
	sizes := b.m.FreshSizes(ctx, sizesAge)
	v := b.node.View()
	out := shards(v, sizes.Of)
	alive := aliveMembers(b.m.Control().Members())
	for p := range out.Partitions {
		if sizes != nil && p < len(sizes.Partitions) {
			out.Partitions[p].Blocks = sizes.Partitions[p]
		}
		for i := range out.Partitions[p].Owners {
			o := &out.Partitions[p].Owners[i]
			o.Alive = alive[o.Name]
			o.Ready = o.Ready && o.Alive
		}
	}
	for _, j := range v.Jobs {
		c := server.ChangeStatus{ID: j.ID}
		for _, m := range j.Moves {
			c.Moves = append(c.Moves, server.MoveStatus{Partition: m.Partition, To: m.To, Drop: m.Drop, Except: m.Except})
			if p := &out.Partitions[m.Partition]; m.To != "" && !slices.Contains(p.Receivers, m.To) {
				p.Receivers = append(p.Receivers, m.To)
			}
		}
		for name := range j.Waiting {
			c.Waiting = append(c.Waiting, name)
		}
		for _, p := range b.m.Fanout().Progress() {
			if p.Job == j.ID {
				c.Done, c.Total, c.Bytes, c.Rate = p.Open, p.Replicas, p.Bytes, float64(p.Rate)
			}
		}
		out.Changes = append(out.Changes, c)
	}
	return out
}

// Leave implements server.Cluster.
func (b *clusterBackend) Leave(ctx context.Context, name string) error {
	return awaitCommit(ctx, b.m.Control().Quorum, func(ctx context.Context) error { return memberError(b.m.Control().BeginLeave(ctx, name)) })
}

// Remove implements server.Cluster.
func (b *clusterBackend) Remove(ctx context.Context, name string, force bool) error {
	return awaitCommit(ctx, b.m.Control().Quorum, func(ctx context.Context) error { return memberError(b.m.Control().Remove(ctx, name, force)) })
}

// Snapshot implements server.Cluster.
func (b *clusterBackend) Snapshot(ctx context.Context) (server.SnapshotResult, error) {
	r, err := b.m.Snapshot(ctx)
	if errors.Is(err, member.ErrSaving) || errors.Is(err, member.ErrNoDir) {
		err = fmt.Errorf("%w: %w", catalog.ErrConflict, err)
	}
	return server.SnapshotResult{Path: r.Path, Bytes: r.Bytes, Slots: r.Slots, Replicas: r.Replicas, Blocks: r.Blocks, Took: r.Took}, err
}

// kindError adds a sentinel that the router recognizes to an error, without changing the error's text.
type kindError struct{ kind, error error }

func (k kindError) Error() string   { return k.error.Error() }
func (k kindError) Unwrap() []error { return []error{k.kind, k.error} }

func memberError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, control.ErrNotMember):
		return kindError{catalog.ErrNotFound, err}
	case errors.Is(err, control.ErrAlive), errors.Is(err, control.ErrDead), errors.Is(err, control.ErrMajority), errors.Is(err, state.ErrRefused):
		return kindError{catalog.ErrConflict, err}
	}
	return fmt.Errorf("%w: %w", server.ErrUnavailable, err)
}

// Status implements server.Cluster.
func (b *clusterBackend) Status() server.NodeStatus {
	counters := b.readCounters()
	out := b.backend.status(counters.index)
	s := b.m.Search().Stats()
	out.Search = server.SearchStatus{
		Local: s.Local, Calls: s.Calls, Served: s.Served, Hedges: s.Hedges, HedgesWon: s.HedgesWon, Replans: s.Replans, Failed: s.Failed,
		ServedFailed: s.ServedFailed, Partial: s.Partial, Unreadable: s.Unreadable, Stale: s.Stale, Refused: s.Refused, LeaseFailed: s.LeaseFailed, HedgeDelay: s.HedgeDelay,
	}
	if b.cfg.Cluster.RefuseStale {
		// Stale and Refused are not incremented atomically together, and their difference is exported as a counter.
		out.Search.Stale = s.Refused
	}
	v := b.node.View()
	c := server.ClusterStatus{
		ID: v.Cluster.ClusterID, MapIndex: v.Index, LeaseHeld: s.LeaseHeld, MapAge: s.MapAge, Members: len(v.Members), Protocol: b.m.Control().Protocol(),
		Replicas: min(v.Cluster.Replicas, len(v.Members)), Changes: len(v.Jobs), LogLag: b.m.LogLag(), Grace: b.cfg.Cluster.Grace,
		Disk: b.diskStatus(), Stalled: b.m.Stalled(),
	}
	members := b.m.Control().Members()
	alive := aliveMembers(members)
	for _, s := range b.gossip.ForeignNodes() {
		// Only the namesake of a dead member may have bootstrapped again. Any other node just reuses an address.
		if _, member := v.Member(s.Name); member && !alive[s.Name] {
			c.ForeignNodes = append(c.ForeignNodes, fmt.Sprintf("%s (%s) of cluster %s", s.Name, s.HTTP, s.ClusterID))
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
	b.recentSizes() // otherwise the balance would be as old as the previous request
	c.Balance, c.Striped, c.OwnersPerQuery = b.m.Balance(balanceAge), v.StripedPartitions(), s.OwnersPerQuery
	c.Zones, c.Machines, c.Shortfalls = describeZones(v, members), describeMachines(v, members), describeShortfalls(b.m.Shortfalls(balanceAge))
	c.DegradedSlots = b.streams.degraded()
	c.UnreadableSlots = b.m.Search().UnreadableSlots()
	c.ID = cmp.Or(c.ID, "-")
	out.CannotLose = cannotLose(b.m.Control().Quorum(), members, c.Replicas)
	out.Cluster, out.Peers = c, counters.peers
	return out
}

// peers merges the fan-out and link counters of each peer.
func (b *clusterBackend) peers() (out []server.PeerTraffic) {
	sent := b.m.Fanout().Stats().Peers
	for name, l := range b.m.Links() {
		f := sent[name]
		out = append(out, server.PeerTraffic{
			Peer: name, Up: l.Up, BytesOut: l.BytesOut, BytesIn: l.BytesIn, WireOut: l.WireOut, CallsOut: l.CallsOut,
			Frames: f.Frames, Blocks: f.Blocks, Known: f.Known, Bytes: f.Bytes, ResyncBytes: f.ResyncBytes,
		})
	}
	slices.SortFunc(out, func(x, y server.PeerTraffic) int { return cmp.Compare(x.Peer, y.Peer) })
	return out
}
