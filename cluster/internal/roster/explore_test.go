package roster

import (
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

var flagDepth = flag.Int("roster.depth", 3, "events in each sequence of TestExplore")

// What a member can read per second. The fleet sends 100 for each member.
const healthy, slow, crawling, dead = 500, 50, 20, 0

// waits separate two events, in seconds: before a quarantine, during it, and during the return.
var waits = []int{3, 18, 80}

// cluster is a model with one health check per second. Streams follow the shares at once, and replicas every few seconds.
type cluster struct {
	t                *testing.T
	second           int
	view             *state.View
	leader, follower *Roster
	nodes            []modelNode
	trace            []string

	touched   int  // members that an event has named; the others are interchangeable
	lastEvent int  // its second
	yields    int  // since then
	excess    bool // more members have been slow at once than may be quarantined
}

type modelNode struct {
	speed, confinedAt int // confinedAt is its speed when it was last behind
	bytes             uint64
	behindAt, keptUp  int
	debt              int // a backlog that it reads with its spare speed
}

func newCluster(t *testing.T, members int) *cluster {
	c := &cluster{t: t, view: &state.View{Protocol: state.LatestProtocol}}
	for i := range members {
		c.view.Members = append(c.view.Members, state.Member{Name: string(rune('a' + i)), Boot: 1, Phase: state.Active})
		c.nodes = append(c.nodes, modelNode{speed: healthy})
	}
	c.follower = New(Config{Period: 5 * time.Second, Grace: time.Minute}, c.now())
	c.elect()
	c.run(10, 1)
	return c
}

func (c *cluster) now() time.Time { return time.Unix(1e9+int64(c.second), 0) }

func (r *Roster) clone() *Roster {
	out := *r
	out.records = nil
	for _, p := range r.records {
		out.records = append(out.records, new(*p))
	}
	return &out
}

func (c *cluster) clone() *cluster {
	out := *c
	out.leader, out.follower, out.nodes, out.trace = c.leader.clone(), c.follower.clone(), slices.Clone(c.nodes), slices.Clip(c.trace)
	return &out
}

func (c *cluster) follow(rosters ...*Roster) {
	for _, r := range rosters {
		r.Follow(c.now(), c.view, func(m state.Member) Sighting { return Sighting{c.node(m.Name).speed != dead, m.Boot} })
	}
}

func (c *cluster) node(name string) *modelNode { return &c.nodes[name[0]-'a'] }

func (c *cluster) elect() {
	c.follow(c.follower)
	c.leader = c.follower.clone()
	c.leader.SetLeading(true)
}

func (c *cluster) require(ok bool, fault string) {
	if !ok {
		c.t.Fatalf("%s, in second %d of %q", fault, c.second, c.trace)
	}
}

func (c *cluster) count(speeds ...int) (n int) {
	for _, x := range c.nodes {
		if slices.Contains(speeds, x.speed) {
			n++
		}
	}
	return n
}

func (c *cluster) run(seconds, step int) {
	for range seconds / step {
		c.second += step
		c.follow(c.leader)
		rights, shares := make([]Rights, len(c.nodes)), 0.0
		for i, p := range c.leader.records {
			rights[i] = rightsOf(c.leader.states(p), p.rung)
			shares += rights[i].Share
		}
		round := Round{Began: c.now(), Reports: make([]Report, 0, len(c.nodes))}
		for i, m := range c.view.Members {
			x, load := &c.nodes[i], int(100*float64(len(c.nodes))*rights[i].Share/max(shares, 0.25))
			load, x.debt = load+x.debt, max(0, x.debt-max(0, x.speed-load))
			x.bytes += uint64(min(load, x.speed))
			a := Report{Name: m.Name, Boot: m.Boot, Bytes: map[uint64]uint64{1: x.bytes}}
			if load > x.speed {
				a.Cause, a.Waiting, x.behindAt, x.confinedAt = "network", 1, c.second, x.speed
			} else {
				x.keptUp = c.second
			}
			if x.speed != dead {
				round.Reports = append(round.Reports, a)
			}
		}
		c.leader.Observe(round)
		c.decide()
		c.checkBacklogs()
		if c.second%7 == 0 {
			c.placeReplicas(rights)
		}
	}
}

// placeReplicas gives each pair of members a partition, so that all members are alike.
func (c *cluster) placeReplicas(rights []Rights) {
	c.view = new(*c.view)
	c.view.Owners = nil
	for i, a := range c.view.Members {
		for k, b := range c.view.Members[:i] {
			if min(rights[i].Replicas, rights[k].Replicas) >= Keeps {
				c.view.Owners = append(c.view.Owners, []state.Owner{{Name: b.Name, Boot: b.Boot}, {Name: a.Name, Boot: a.Boot}})
			}
		}
	}
}

func (c *cluster) decide() {
	for steps := 0; ; steps++ {
		changes := c.leader.Decide(func(string) bool { return true })
		if len(changes) == 0 {
			break
		}
		c.require(steps < 2*len(c.nodes), "the rules undo each other")
		for _, change := range changes {
			c.commit(change)
		}
	}
	c.checkReplicas()
}

func (c *cluster) commit(change Change) {
	q := change.Command.Quarantine
	c.trace = append(c.trace, fmt.Sprint(c.second, " ", change.Rule, " ", q.Member))
	c.view = new(*c.view)
	c.view.Members = slices.Clone(c.view.Members)
	m := &c.view.Members[q.Member[0]-'a']
	begins := m.Quarantine.IsZero() && !q.To.IsZero()
	m.Quarantine, m.Reduced = q.To, q.Reduced
	c.follow(c.leader, c.follower)
	if change.Rule == "yield" {
		c.yields++
	}
	c.require(c.yields <= len(c.nodes)-1, "members swap places without end")
	free, working := 0, 0
	for i, m := range c.view.Members {
		if m.Quarantine.IsZero() {
			free, working = free+1, working+min(1, c.nodes[i].speed)
		}
	}
	c.require(2*free > len(c.nodes), "the quarantined members are no minority")
	if begins {
		c.require(c.second-c.node(m.Name).behindAt < Rounds, "a member that keeps up is quarantined")
		c.require(working >= 2, "too few members remain for two replicas")
	}
}

func (c *cluster) checkReplicas() {
	for _, owners := range c.view.Owners {
		live, used := false, false
		for _, o := range owners {
			if c.node(o.Name).speed != dead {
				live, used = true, used || !c.view.Members[o.Name[0]-'a'].Quarantine.Isolated()
			}
		}
		c.require(used == live, "a last replica is quarantined")
	}
}

// checkBacklogs checks the members that have been behind for 15 s without a new event. A dead member may leave them a
// last replica until its grace period ends.
func (c *cluster) checkBacklogs() {
	limit, live := 15+70*min(1, c.count(dead)), len(c.nodes)-c.count(dead)
	for _, x := range c.nodes {
		if c.second-max(x.keptUp, c.lastEvent) <= limit {
			continue
		}
		c.require(c.excess || 2*c.count(healthy) <= live, "a slow member keeps its work")
		for i, m := range c.view.Members {
			if holder := c.nodes[i]; m.Quarantine.Isolated() && holder.speed != dead && 2*c.count(healthy) >= live {
				c.require(min(holder.speed, holder.confinedAt) <= x.speed, "a better member is quarantined in place of the worst")
			}
		}
	}
}

// checkReturn ends all faults.
func (c *cluster) checkReturn() {
	for i := range c.nodes {
		c.nodes[i].speed = healthy
	}
	c.trace, c.lastEvent = append(c.trace, "all recover"), c.second
	c.run(2, 1)
	for slices.ContainsFunc(c.view.Members, func(m state.Member) bool { return m.Reduced > 0 || !m.Quarantine.IsZero() }) {
		c.require(c.second-c.lastEvent < 8*60, "a remedy does not end")
		c.run(10, 10)
	}
}

// explore tries every event, and every wait after it. It returns the number of sequences.
func (c *cluster) explore(depth int) (sequences int) {
	try := func(what string, event func(*cluster)) {
		next := c.clone()
		event(next)
		if 2*next.count(dead) >= len(c.nodes) {
			return // there is no leader
		}
		next.follow(next.follower)
		next.trace, next.lastEvent, next.yields = append(next.trace, fmt.Sprint(c.second, " ", what)), c.second, 0
		next.excess = next.excess || 2*next.count(slow, crawling) >= len(c.nodes)
		for i := 0; depth > 1 && i < len(waits); i++ {
			next.run(c.second+waits[i]-next.second, 1)
			sequences += next.explore(depth - 1)
		}
		next.run(25+70*min(1, next.count(dead), next.count(slow, crawling)), 1)
		next.checkReturn()
		sequences++
	}
	try("new leader", (*cluster).elect)
	for i := range min(c.touched+1, len(c.nodes)) {
		for _, speed := range []int{healthy, slow, crawling, dead} {
			if speed != c.nodes[i].speed {
				try(fmt.Sprintf("%c reads %d", 'a'+i, speed), func(c *cluster) { c.nodes[i].speed, c.touched = speed, max(c.touched, i+1) })
			}
		}
	}
	return sequences
}

// TestExplore runs the rules through all short sequences of faults, recoveries and changes of leader.
func TestExplore(t *testing.T) {
	for members := 3; members <= 5; members++ {
		t.Run(fmt.Sprint(members), func(t *testing.T) { t.Log(newCluster(t, members).explore(*flagDepth), "sequences") })
	}
}

func TestReducedShareOutlastsTheLeader(t *testing.T) {
	c := newCluster(t, 2)
	c.nodes[1].speed = 90
	c.run(30, 1)
	c.elect()
	c.run(10, 1)
	if r := c.leader.Rights()["b"]; r.States != Reduced || r.Share != 0.75 {
		t.Errorf("%+v after %q", r, c.trace)
	}
	c.checkReturn()
}
