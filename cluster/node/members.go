package node

import (
	"context"
	"math"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/member"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/replication/send"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard"
)

// describeMember returns the fields that the Raft log has.
func describeMember(m *state.Member) api.Member {
	return api.Member{
		Name:     m.Name,
		Address:  m.Link,
		HTTP:     m.HTTP,
		Phase:    string(m.Phase),
		Boot:     strconv.FormatUint(m.Boot, 16),
		Zone:     m.Zone,
		Machine:  m.Machine,
		Weight:   m.Weight,
		Version:  m.Version,
		MaxRanks: m.MaxRanks,
	}
}

// Members implements server.Cluster.
func (b *backend) Members() (out []api.Member) {
	v := b.node.View()
	for _, m := range v.Members {
		x := describeMember(&m)
		x.Role = "leader"
		x.Alive = true
		x.Sources = v.NumAssignments()
		for p := range v.Owners {
			if v.Ready(uint32(p), m.Name) {
				x.Partitions++
				x.Ready++
			}
		}
		out = append(out, x)
	}
	b.addLoads(out, map[string]api.NodeLoad{})
	return out
}

// Members implements server.Cluster.
func (b *clusterBackend) Members() (out []api.Member) {
	members := b.m.Control().Members()
	alive := aliveMembers(members)
	sizes := b.recentSizes()
	deficits := b.deficits.recent(b.m.Control())
	protocols := map[string]int{}
	for _, p := range b.gossip.Peers() {
		protocols[p.ServerID] = p.HighestProtocol()
	}
	for _, m := range members {
		x := describeMember(&m.Member)
		x.Role = string(m.Role)
		x.Reason = m.Reason
		x.Alive = alive[m.Name]
		x.Partitions = m.Owned
		x.Sources = m.Sources
		x.Blocks = sizes.Held(m.Name)
		x.MaxProtocol = protocols[m.ServerID]
		if x.Alive {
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
			x.Phase = string(m.Condition)
			x.Alive = true
		}
		if !m.Since.IsZero() {
			x.Since = uint64(time.Since(m.Since).Seconds())
		}
		if m.Role == control.RoleNone {
			x.Role = "unknown"
		}
		out = append(out, x)
	}
	b.addLoads(out, b.peerLoads.Loads(somePeers(b.m, b.cfg.Name, math.MaxInt)))
	return out
}

// aliveMembers reports, by name, whether this node considers a member able to respond.
func aliveMembers(members []control.MemberInfo) map[string]bool {
	out := map[string]bool{}
	for _, m := range members {
		out[m.Name] = out[m.Name] || m.Condition == control.ConditionAlive || m.Condition == control.ConditionLeaving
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
func (b *backend) Shards(ctx context.Context) api.Shards {
	v := b.node.View()
	held := make([]uint64, len(v.Owners))
	err := b.node.Index().PartitionBlocks(ctx, held)
	return describeShards(v, map[string]bool{b.cfg.Name: true}, nil, func(p int, _ string) int64 {
		if err != nil {
			return -1
		}
		return int64(held[p])
	})
}

// Shards implements server.Cluster.
func (b *clusterBackend) Shards(ctx context.Context) api.Shards {
	ctx, cancel := context.WithTimeout(ctx, sizesTimeout)
	defer cancel()
	sizes := b.m.FreshSizes(ctx, sizesAge)
	v := b.node.View()
	var progress []send.Progress
	if len(v.Jobs) > 0 {
		progress = b.m.Fanout().Progress()
	}
	out := describeShards(v, aliveMembers(b.m.Control().Members()), progress, sizes.Of)
	for p := range out.Partitions {
		if sizes != nil && p < len(sizes.Partitions) {
			out.Partitions[p].Blocks = sizes.Partitions[p]
		}
	}
	return out
}

// describeShards returns the shard map and its changes. held returns the blocks in an owner's replica, or -1 if that is
// unknown. The lists are empty instead of nil, which JSON shows as null.
func describeShards(v *state.View, alive map[string]bool, progress []send.Progress, held func(partition int, owner string) int64) api.Shards {
	out := api.Shards{Partitions: []api.Partition{}, Changes: []api.Change{}}
	for p, owners := range v.Owners {
		partition := api.Partition{Partition: p, Owners: []api.Owner{}, Receivers: []string{}}
		for _, o := range owners {
			owner := api.Owner{Name: o.Name, Alive: alive[o.Name], Stripes: stripesExcept(o.Except)}
			owner.Ready = owner.Alive && v.Ready(uint32(p), o.Name)
			if blocks := held(p, o.Name); blocks >= 0 {
				owner.Blocks = new(uint64(blocks))
				partition.Blocks = max(partition.Blocks, uint64(blocks))
			}
			partition.Owners = append(partition.Owners, owner)
		}
		out.Partitions = append(out.Partitions, partition)
	}
	for _, j := range v.Jobs {
		change := api.Change{ID: j.ID, Moves: []api.Move{}, Waiting: []string{}}
		for _, m := range j.Moves {
			change.Moves = append(change.Moves, api.Move{Partition: m.Partition, To: m.To, Drop: m.Drop, Stripes: stripesExcept(m.Except)})
			if p := &out.Partitions[m.Partition]; m.To != "" && !slices.Contains(p.Receivers, m.To) {
				p.Receivers = append(p.Receivers, m.To)
			}
		}
		for name := range j.Waiting {
			change.Waiting = append(change.Waiting, name)
		}
		for _, p := range progress {
			if p.Job == j.ID {
				change.Done = p.Open
				change.Total = p.Replicas
				change.Bytes = p.Bytes
				change.Rate = p.Rate
			}
		}
		out.Changes = append(out.Changes, change)
	}
	return out
}

// stripesExcept lists the other stripes; nil stands for the whole partition.
func stripesExcept(except shard.StripeSet) (out []int) {
	if except == 0 {
		return nil
	}
	for s := range (^except).All() {
		out = append(out, int(s))
	}
	return out
}

// deficitCache limits a node's requests for control.Deficits, however many clients list the members.
type deficitCache struct {
	mu       sync.Mutex
	fetched  time.Time
	byMember map[string]plan.Deficit
}

// recent returns the deficits by member, or nil if the leader does not respond in time.
func (d *deficitCache) recent(c *control.Control) map[string]plan.Deficit {
	d.mu.Lock()
	defer d.mu.Unlock()
	if time.Since(d.fetched) >= sizesAge {
		ctx, cancel := context.WithTimeout(context.Background(), balanceTimeout)
		defer cancel()
		d.byMember, _ = c.Deficits(ctx) // the status reports a missing leader by itself
		d.fetched = time.Now()
	}
	return d.byMember
}
