package roster

import (
	"flag"
	"fmt"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/state"
)

var flagDepth = flag.Int("roster.depth", 3, "events in each sequence of TestExplore")

// waits separate two events, in seconds: before a quarantine, during it, and during the return.
var waits = []int{3, 18, 80}

// event is something that happens to a cluster.
type event struct {
	name  string
	apply func(*cluster)
}

func memberEvent(i int, what string, apply func(*cluster)) event {
	return event{fmt.Sprintf("%c %s", 'a'+i, what), func(c *cluster) {
		c.touched = max(c.touched, i+1)
		apply(c)
	}}
}

// distinctMembers returns how many members an event must be tried on.
func (c *cluster) distinctMembers() int { return min(c.touched+1, len(c.nodes)) }

func (c *cluster) speedChanges(speeds ...int) (out []event) {
	for i := range c.distinctMembers() {
		for _, speed := range speeds {
			if speed != c.nodes[i].speed {
				out = append(out, memberEvent(i, fmt.Sprint("reads ", speed), func(c *cluster) { c.nodes[i].speed = speed }))
			}
		}
	}
	return out
}

// speedEvents are few, so that long sequences can compete for the places in quarantine.
func speedEvents(c *cluster) []event {
	return append(c.speedChanges(healthy, slow, crawling, dead), event{"new leader", (*cluster).elect})
}

// allEvents has every kind of event. They also strike the leader.
func allEvents(c *cluster) []event {
	out := c.speedChanges(healthy, full, slow, dead)
	out = append(out, event{fmt.Sprint("room is ", c.noHeadroom), func(c *cluster) { c.noHeadroom = !c.noHeadroom }})
	if !c.heavyLead {
		out = append(out, event{"leading overloads", func(c *cluster) { c.heavyLead = true }})
	}
	for i := range c.distinctMembers() {
		for _, f := range []fault{silent, hungDisk} {
			if c.nodes[i].fault == f {
				out = append(out, memberEvent(i, "is repaired", func(c *cluster) { c.nodes[i].fault = noFault }))
			} else {
				out = append(out, memberEvent(i, string(f), func(c *cluster) { c.nodes[i].fault = f }))
			}
		}
		out = append(out,
			memberEvent(i, "drains", func(c *cluster) { c.editMember(i).Draining = true }),
			memberEvent(i, "leaves", func(c *cluster) { c.editMember(i).Phase = state.Leaving }),
			memberEvent(i, "accepts no stream", func(c *cluster) { c.leader.Hold(c.view.Members[i].Name, c.now().Add(10*time.Second)) }),
		)
	}
	return out
}

func (c *cluster) restart(i int) {
	m := c.editMember(i)
	*m = state.Member{Name: m.Name, Boot: m.Boot + 1, Phase: state.Active}
	c.view.Owners = nil // until placeReplicas
}

func (c *cluster) beginEvent(name string) {
	c.note(name)
	c.lastEvent = c.second
	c.yields = 0
}

// explore tries every event, and every wait after it. It returns the number of sequences.
func (c *cluster) explore(depth int, events func(*cluster) []event) (sequences int) {
	for _, e := range events(c) {
		next := c.clone()
		e.apply(next)
		if 2*(next.count(dead)+next.impaired()) >= len(c.nodes) {
			continue // there may be no leader
		}
		next.follow(next.follower)
		next.beginEvent(e.name)
		next.excess = next.excess || 2*next.count(full, slow, crawling) >= len(c.nodes)
		for i := 0; depth > 1 && i < len(waits); i++ {
			next.run(c.second+waits[i]-next.second, 1)
			sequences += next.explore(depth-1, events)
		}
		next.run(25+70*min(1, next.count(dead), next.count(slow, crawling)), 1)
		next.checkReturn()
		sequences++
	}
	return sequences
}

// TestExplore runs the rules through all short sequences of faults, recoveries and changes of leader.
func TestExplore(t *testing.T) {
	testtier.System.Require(t)
	reached := &coverage{outcomes: map[string]bool{}}
	omitted := 0 // searches that failed, or that -run did not select
	search := func(name string, members int, run func(*cluster) int) {
		omitted++
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, members)
			c.reached = reached
			t.Log(run(c), "sequences")
			omitted--
		})
	}
	for members := 3; members <= 5; members++ {
		search(fmt.Sprint(members), members, func(c *cluster) int { return c.explore(*flagDepth, speedEvents) })
		search(fmt.Sprint(members, "-all"), members, func(c *cluster) int {
			c.letMembersLead()
			return c.explore(*flagDepth-1, allEvents)
		})
	}
	if omitted == 0 {
		reached.requireComplete(t)
	}
}

func (c *coverage) requireComplete(t *testing.T) {
	for _, row := range rightsTable {
		if !c.states.Any(row.state) {
			t.Errorf("no sequence reaches the state %s", names(row.state))
		}
	}
	outcomes := []string{"yield", "resign", "skip a former leader", "isolated", "no room"}
	for _, rule := range rules {
		outcomes = append(outcomes, rule.name)
	}
	for _, outcome := range outcomes {
		if !c.outcomes[outcome] {
			t.Errorf("no sequence reaches %q", outcome)
		}
	}
}
