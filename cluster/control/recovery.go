package control

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// recovery is how far a cluster is with the death of a member. Answers lack the workers that
// it read from the moment when the log gives them to others until those have asked the
// engines; what each reader spends on that, it logs itself (ingest).
//
//	the process ends     gossip says so       others are to read     nothing is filling
//	---|-----------------------|----------------------|----------------------|
//	   | gossip.Detection      | assigned             |                      |
//	                           | complete                                    |
type recovery struct {
	member   string
	dead     time.Time // when this node heard of it
	assigned time.Time
	sources  map[uint64]bool // that it read
}

// noteLost takes note of the sources that a plan has taken from dead members.
func (c *Control) noteLost(v *state.View, health map[string]plan.Health, cmds []state.Command) {
	for _, cmd := range cmds {
		if cmd.Assign == nil {
			continue
		}
		from := v.Assignments[cmd.Assign.Source].Node
		since, dead := c.tracker.dead[from]
		if !dead || health[from] == plan.Alive {
			continue
		}
		all := &c.leader.recoveries
		i := slices.IndexFunc(*all, func(r *recovery) bool { return r.member == from })
		if i < 0 {
			i = len(*all)
			*all = append(*all, &recovery{member: from, dead: since, assigned: time.Now(), sources: map[uint64]bool{}})
		}
		(*all)[i].sources[cmd.Assign.Source] = true
	}
}

// tellRecovered says which deaths have been made good, and in what time.
func (c *Control) tellRecovered() {
	if len(c.leader.recoveries) == 0 {
		return
	}
	sources := c.View().Catalog
	c.leader.recoveries = slices.DeleteFunc(c.leader.recoveries, func(r *recovery) bool {
		for id := range r.sources {
			if s, _ := sources.Source(id); slices.ContainsFunc(s.Ranks, func(r catalog.Rank) bool { return r.Filling }) {
				return false
			}
		}
		c.log.Info("answers are complete again after the death of a member", "member", r.member, "sources", len(r.sources),
			"assigned", r.assigned.Sub(r.dead).Round(time.Millisecond), "complete", time.Since(r.dead).Round(time.Millisecond))
		return true
	})
}
