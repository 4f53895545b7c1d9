package control

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// recovery times the failover of a dead member's streams, for the log. Responses omit their workers from
// the reassignment until the new ingest nodes have caught up with the engines. Each ingest node logs its
// own share of that time.
//
//	process exits         gossip reports it      streams reassigned     no rank is catching up
//	---|-----------------------|----------------------|----------------------|
//	   | gossip.Detection      | assigned             |                      |
//	                           | complete                                    |
type recovery struct {
	member   string
	dead     time.Time       // when this node first saw the member dead
	assigned time.Time       // when its first stream was reassigned
	sources  map[uint64]bool // the streams that it ingested
}

// noteFailovers records the streams that a plan has reassigned from dead members.
func (c *Control) noteFailovers(v *state.View, health map[string]plan.Health, cmds []state.Command) {
	for _, cmd := range cmds {
		if cmd.Assign == nil {
			continue
		}
		from := v.Assignment(cmd.Assign.Source).Node
		since := c.roster.AbsentSince(from)
		if since.IsZero() || health[from] == plan.Alive {
			continue
		}
		i := slices.IndexFunc(c.leader.recoveries, func(r *recovery) bool { return r.member == from })
		if i < 0 {
			i = len(c.leader.recoveries)
			c.leader.recoveries = append(c.leader.recoveries, &recovery{
				member:   from,
				dead:     since,
				assigned: time.Now(),
				sources:  map[uint64]bool{},
			})
		}
		c.leader.recoveries[i].sources[cmd.Assign.Source] = true
	}
}

// logRecoveries logs the duration of each failover that has completed, and forgets it.
func (c *Control) logRecoveries() {
	if len(c.leader.recoveries) == 0 {
		return
	}
	sources := c.View().Catalog
	c.leader.recoveries = slices.DeleteFunc(c.leader.recoveries, func(r *recovery) bool {
		for id := range r.sources {
			if s, _ := sources.Source(id); slices.ContainsFunc(s.Ranks, func(r catalog.Rank) bool { return r.CatchingUp }) {
				return false
			}
		}
		c.log.Info("answers are complete again after the death of a member", "member", r.member, "sources", len(r.sources),
			"assigned", r.assigned.Sub(r.dead).Round(time.Millisecond), "complete", time.Since(r.dead).Round(time.Millisecond))
		return true
	})
}
