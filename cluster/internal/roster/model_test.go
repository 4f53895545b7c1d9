package roster

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// What a member can read per second. The fleet sends 100 for each member.
const (
	healthy  = 500
	full     = 110 // enough for its own share only
	slow     = 50
	crawling = 20
	dead     = 0
)

// fault is a failure of a member that is alive in gossip.
type fault string

const (
	noFault  fault = ""
	silent   fault = "is silent" // its link port is blocked
	hungDisk fault = "has a hung disk"
)

// cluster is a model with one health check per second. Streams follow the shares at once, and replicas every few seconds.
type cluster struct {
	t        *testing.T
	second   int
	view     *state.View
	leader   *Roster
	follower *Roster // has seen the views, but no reports
	// own has each member's roster, of which leader is one. If it is nil, the leader is no member, and has no faults.
	own        []*Roster
	nodes      []modelNode
	noHeadroom bool // no member has the memory for another's streams
	heavyLead  bool // its duties put any leader behind
	trace      []string
	reached    *coverage

	touched   int  // members that an event has named; the others are interchangeable
	lastEvent int  // its second
	yields    int  // since then
	excess    bool // the others have been unable to take the work of all slow members
}

type modelNode struct {
	speed           int
	speedWhenBehind int
	fault           fault
	bytes           uint64
	behindAt        int
	keptUpAt        int
	resignedAt      int
	debt            int // a backlog that it reads with its spare speed
}

// coverage is what a search has reached.
type coverage struct {
	states   States
	outcomes map[string]bool // rules, and decisions outside the table
}

func newCluster(t *testing.T, members int) *cluster {
	c := &cluster{t: t, view: &state.View{Protocol: state.LatestProtocol}, reached: &coverage{outcomes: map[string]bool{}}}
	for i := range members {
		c.view.Members = append(c.view.Members, state.Member{Name: string(rune('a' + i)), Boot: 1, Phase: state.Active})
		c.nodes = append(c.nodes, modelNode{speed: healthy})
	}
	c.follower = New(Config{Period: 5 * time.Second, Grace: time.Minute}, c.now())
	c.elect()
	c.run(10, 1)
	return c
}

// letMembersLead gives each member a roster, and makes the first the leader.
func (c *cluster) letMembersLead() {
	for _, m := range c.view.Members {
		r := c.follower.clone()
		r.cfg.Self = m.Name
		c.own = append(c.own, r)
	}
	c.transferTo(0)
	c.touched = 1
	c.run(10, 1)
}

func (c *cluster) now() time.Time { return time.Unix(1e9+int64(c.second), 0) }

func (r *Roster) clone() *Roster {
	out := *r
	out.records = nil
	for _, member := range r.records {
		out.records = append(out.records, new(*member))
	}
	return &out
}

func (c *cluster) clone() *cluster {
	out := *c
	out.leader = c.leader.clone()
	out.follower = c.follower.clone()
	out.nodes = slices.Clone(c.nodes)
	out.trace = slices.Clip(c.trace)
	out.own = slices.Clone(c.own)
	for i, r := range c.own {
		out.own[i] = r.clone()
		if r == c.leader {
			out.leader = out.own[i]
		}
	}
	return &out
}

func (c *cluster) follow(rosters ...*Roster) {
	for _, r := range rosters {
		r.Follow(c.now(), c.view, func(m state.Member) Sighting { return Sighting{c.node(m.Name).speed != dead, m.Boot} })
	}
}

func indexOf(name string) int { return int(name[0] - 'a') }

func (c *cluster) node(name string) *modelNode { return &c.nodes[indexOf(name)] }

// editMember returns a member of a new view.
func (c *cluster) editMember(i int) *state.Member {
	c.view = new(*c.view)
	c.view.Members = slices.Clone(c.view.Members)
	return &c.view.Members[i]
}

func (c *cluster) note(what string) { c.trace = append(c.trace, fmt.Sprint(c.second, " ", what)) }

func (c *cluster) elect() {
	c.follow(c.follower)
	c.leader = c.follower.clone()
	c.leader.SetLeading(true)
}

func (c *cluster) transferTo(i int) {
	c.leader.SetLeading(false)
	c.leader = c.own[i]
	c.follow(c.leader)
	c.leader.SetLeading(true)
	c.note(c.leader.cfg.Self + " leads")
}

// count returns the number of members that have one of the speeds.
func (c *cluster) count(speeds ...int) (n int) {
	for _, x := range c.nodes {
		if slices.Contains(speeds, x.speed) {
			n++
		}
	}
	return n
}

// impaired returns the number of live members that have a fault or are departing.
func (c *cluster) impaired() (n int) {
	for i, x := range c.nodes {
		if x.speed != dead && (x.fault != noFault || departure(c.view.Members[i]) != 0) {
			n++
		}
	}
	return n
}

func (c *cluster) run(seconds, step int) {
	for range seconds / step {
		c.second += step
		c.follow(c.leader)
		rights := make([]Rights, len(c.nodes))
		for i, member := range c.leader.records {
			rights[i] = rightsOf(c.leader.states(member), member.rung)
			c.reached.states |= rights[i].States
		}
		reports := c.work(rights)
		if c.own != nil {
			c.replaceUnfitLeader(rights, reports)
		}
		c.leader.Observe(c.poll(reports))
		if m, due := c.leader.DueForBandwidthTest(); due {
			c.leader.NoteBandwidth(m, c.node(m.Name).speed >= full)
		}
		c.decide()
		c.checkBacklogs()
		if step == 1 {
			c.checkStuck()
		}
		if c.second%7 == 0 {
			c.placeReplicas(rights)
		}
	}
}

// work lets each member read its share for a second, and returns what the members would report.
func (c *cluster) work(rights []Rights) []Report {
	shares := 0.0
	for _, r := range rights {
		shares += r.Share
	}
	reports := make([]Report, len(c.nodes))
	for i, m := range c.view.Members {
		x := &c.nodes[i]
		arriving := int(100 * float64(len(c.nodes)) * rights[i].Share / max(shares, 0.25))
		load := arriving + x.debt
		x.debt = max(0, x.debt-max(0, x.speed-arriving))
		x.bytes += uint64(min(load, x.speed))

		report := Report{Name: m.Name, Boot: m.Boot, Bytes: map[uint64]uint64{1: x.bytes}}
		switch {
		case x.fault == hungDisk:
			report.Cause = "disk"
			report.Fault = string(hungDisk)
			report.OwnFault = true
			x.behindAt = c.second
		case load > x.speed || c.heavyLead && m.Name == c.leader.cfg.Self:
			report.Cause = "network"
			report.Waiting = 1
			x.behindAt = c.second
			x.speedWhenBehind = x.speed
		default:
			x.keptUpAt = c.second
		}
		reports[i] = report
	}
	return reports
}

// poll returns the reports as they reach the leader.
func (c *cluster) poll(reports []Report) Round {
	self := c.leader.cfg.Self
	leaderSilent := self != "" && c.node(self).fault == silent
	round := Round{Began: c.now(), Reports: reports[:0]}
	for i, report := range reports {
		if report.Name != self && (leaderSilent || c.nodes[i].fault == silent) {
			report = Report{Name: report.Name, Boot: report.Boot, Outcome: Silent, Fault: string(silent)}
			if x := &c.nodes[i]; x.behindAt == c.second-1 { // it cannot say that it has caught up
				x.behindAt = c.second
			}
		}
		if c.nodes[i].speed != dead {
			round.Reports = append(round.Reports, report)
		}
	}
	return round
}

// replaceUnfitLeader does what package control does with ShouldNotLead, Resigned and Isolated.
func (c *cluster) replaceUnfitLeader(rights []Rights, reports []Report) {
	c.follow(c.own...)
	reluctant := make([]bool, len(c.own))
	for i, r := range c.own {
		reluctant[i] = r.ShouldNotLead(reports[i])
		c.checkReluctance(i, reluctant[i])
	}

	current := indexOf(c.leader.cfg.Self)
	var reason string
	switch {
	case c.leader.Isolated():
		reason = "isolated"
	case !rights[current].Lead || c.nodes[current].fault == hungDisk:
		reason = "unfit"
	case reluctant[current]:
		reason = "resign"
	default:
		return
	}
	for i, x := range c.nodes {
		eligible := rights[i].Lead && x.fault == noFault && !reluctant[i]
		switch {
		case i == current || !eligible:
		case reason == "resign" && c.own[i].Resigned():
			c.reached.outcomes["skip a former leader"] = true
		default:
			c.reached.outcomes[reason] = true
			if reason == "resign" {
				c.require(x.resignedAt == 0 || c.second-x.resignedAt >= 20, "the leadership goes back and forth")
				c.nodes[current].resignedAt = c.second
			}
			c.transferTo(i)
			return
		}
	}
	if c.nodes[current].speed == dead { // Raft elects even a reluctant voter
		c.transferTo(slices.IndexFunc(c.nodes, func(x modelNode) bool { return x.speed != dead && x.fault == noFault }))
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

func (c *cluster) fits(string) bool {
	if c.noHeadroom {
		c.reached.outcomes["no room"] = true
	}
	return !c.noHeadroom
}

func (c *cluster) decide() {
	for steps := 0; ; steps++ {
		changes := c.leader.Decide(c.fits)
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
	c.reached.outcomes[change.Rule] = true
	if change.Rule == "yield" {
		c.yields++
	}
	if stuck := change.Command.Stuck; stuck != nil {
		c.note(change.Rule + " " + stuck.Member)
		c.require((stuck.Why != "") == (c.node(stuck.Member).fault != noFault), "a health check has the wrong outcome")
		c.editMember(indexOf(stuck.Member)).Stuck = stuck.Why
	}
	if q := change.Command.Quarantine; q != nil {
		c.note(change.Rule + " " + q.Member)
		m := c.editMember(indexOf(q.Member))
		begins := m.Quarantine.IsZero() && !q.To.IsZero()
		m.Quarantine = q.To
		m.Reduced = q.Reduced
		c.checkQuarantine(m.Name, begins)
	}
	c.follow(c.leader, c.follower)
	c.follow(c.own...)
}
