package roster

import (
	"slices"

	"github.com/kvcluster/kvcluster/cluster/state"
)

func (c *cluster) require(ok bool, violation string) {
	if !ok {
		c.t.Fatalf("%s, in second %d of %q", violation, c.second, c.trace)
	}
}

// checkQuarantine checks the view after a member has moved on the ladder.
func (c *cluster) checkQuarantine(name string, begins bool) {
	c.require(c.yields <= len(c.nodes)-1, "members swap places without end")
	var free, working int
	for i, m := range c.view.Members {
		if m.Quarantine.IsZero() {
			free++
			working += min(1, c.nodes[i].speed)
		}
	}
	c.require(2*free > len(c.nodes), "the quarantined members are no minority")
	if begins {
		c.require(c.second-c.node(name).behindAt < Rounds, "a member that keeps up is quarantined")
		c.require(working >= 2, "too few members remain for two replicas")
		c.require(!c.noHeadroom, "a member is quarantined although its streams fit nowhere")
	}
}

func (c *cluster) present(name string) bool {
	return c.node(name).speed != dead && c.view.Members[indexOf(name)].Stuck == ""
}

func (c *cluster) checkReplicas() {
	for _, owners := range c.view.Owners {
		var live, used bool
		for _, o := range owners {
			if c.present(o.Name) {
				live = true
				used = used || !c.view.Members[indexOf(o.Name)].Quarantine.Isolated()
			}
		}
		c.require(used == live, "a last replica is quarantined")
	}
}

// checkBacklogs checks the members that have been behind for 15 s without a new event. A dead member may leave them a
// last replica until its grace period ends.
func (c *cluster) checkBacklogs() {
	if c.noHeadroom || c.heavyLead || c.impaired() > 0 {
		return // a slow member may have to keep its work
	}
	limit := 15 + 70*min(1, c.count(dead))
	live := len(c.nodes) - c.count(dead)
	for _, x := range c.nodes {
		if x.speed == dead || x.speed == full { // a member that is only full gets a smaller share first
			continue
		}
		if c.second-max(x.keptUpAt, c.lastEvent) <= limit {
			continue
		}
		c.require(c.excess || 2*c.count(healthy) <= live, "a slow member keeps its work")
		for i, m := range c.view.Members {
			holder := c.nodes[i]
			if m.Quarantine.Isolated() && holder.speed != dead && 2*c.count(healthy) >= live {
				c.require(min(holder.speed, holder.speedWhenBehind) <= x.speed, "a better member is quarantined in place of the worst")
			}
		}
	}
}

// checkStuck requires that, 20 s after an event, exactly the faulty members are stuck. That allows for a change of leader.
func (c *cluster) checkStuck() {
	if c.second-c.lastEvent < 20 || c.leader.Isolated() {
		return
	}
	for i, m := range c.view.Members {
		if x := c.nodes[i]; x.speed != dead {
			c.require(x.fault == noFault || m.Stuck != "", "a faulty member is not stuck")
			c.require(x.fault != noFault || m.Stuck == "", "a healthy member stays stuck")
		}
	}
}

// checkReluctance checks a member's decision on whether it should lead.
func (c *cluster) checkReluctance(i int, reluctant bool) {
	behindFor := c.second - c.nodes[i].keptUpAt
	mayHaveLastReplica := slices.ContainsFunc(c.view.Members, func(m state.Member) bool { return !c.present(m.Name) })
	switch {
	case !c.view.Members[i].Quarantine.IsZero():
		c.require(reluctant, "a quarantined member would lead")
	case behindFor < 2:
		c.require(!reluctant, "a member that keeps up would resign")
	case !mayHaveLastReplica:
		c.require(reluctant, "a member that stays behind would lead")
	}
}

// checkReturn ends all faults, and requires that they leave nothing behind.
func (c *cluster) checkReturn() {
	for i, m := range c.view.Members {
		c.nodes[i].speed = healthy
		c.nodes[i].fault = noFault
		if departure(m) != 0 {
			c.restart(i)
		}
	}
	c.noHeadroom = false
	c.heavyLead = false
	c.beginEvent("all recover")
	c.run(2, 1)
	limited := func(member *record) bool { return c.leader.states(member) != Normal }
	for slices.ContainsFunc(c.leader.records, limited) || slices.ContainsFunc(c.own, (*Roster).Resigned) {
		c.require(c.second-c.lastEvent < 8*60, "a remedy does not end")
		c.run(10, 10)
	}
}
