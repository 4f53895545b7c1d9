package control

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/transport/link"
)

// stuckRounds is the number of consecutive health checks that a member must fail to become stuck, and
// must pass to recover. That many rounds take Config.StuckAfter.
const stuckRounds = 5

// joiningStuckRounds replaces stuckRounds for a process that does not know yet that it is a member. A
// Raft connection attempt that began while its machine was down takes ten seconds to fail.
const joiningStuckRounds = 4 * stuckRounds

// healthCheck is the leader's periodic poll of all members over the links. Gossip, Raft and the links use
// separate ports, so a member with a blocked link port or a full disk is alive in gossip, yet blocks
// everything that waits for it. The leader commits such a member as stuck. The state belongs to the
// goroutine of Run.
type healthCheck struct {
	period         time.Duration              // of a round
	clock          time.Time                  // advances by period in each round, however late that is evaluated
	started        time.Time                  // when the latest round began
	replies        chan []reply               // delivers the result of the running round; nil if none is running
	commitIndex    uint64                     // the leader's commit index when the latest round began
	members        map[string]*memberProgress // members in the last evaluated round, by name
	isolatedRounds int                        // consecutive rounds in which most members did not respond
}

// memberProgress is the health check history of one process of a member.
type memberProgress struct {
	boot       uint64
	goal       uint64             // index that it must have applied: the commit index of the last round that it passed
	failing    admission.Deadline // runs while it fails every round
	passed     int                // the latest consecutive successful rounds
	leaderless int                // consecutive rounds in which it reported no leader
	// responds is true if it responded as a member in the latest round. unreached lists its missing links.
	responds  bool
	unreached []string
}

// reply is one member's result in a round.
type reply struct {
	member state.Member
	status status
	err    error
	slow   bool // see Deps.Slow
}

// checkMembers evaluates a finished round, starts the next when it is due, and commits changes of Stuck and
// Quarantine.
func (c *Control) checkMembers(ctx context.Context, peers map[string]gossip.Peer, health map[string]plan.Health) error {
	r, v := &c.leader.healthCheck, c.View()
	r.period, r.clock = c.cfg.StuckAfter/stuckRounds, cmp.Or(r.clock, time.Now())
	c.quarantine.follow(time.Now(), v)
	var cmds []state.Command
	select {
	case replies := <-r.replies:
		pressed := c.deps.Congested()
		r.replies, cmds = nil, r.evaluate(replies, v, pressed)
		c.leader.relief.observe(r.started, v, replies)
		c.quarantine.observe(r.started, v, replies, pressed)
	default:
	}
	if change := c.quarantine.decide(time.Now(), v, health); change != nil {
		c.logQuarantine(change)
		cmds = append(cmds, state.Command{Quarantine: change})
	}
	if r.replies == nil && time.Since(r.started) >= r.period {
		r.started, r.commitIndex, r.replies = time.Now(), c.deps.Log.CommitIndex(), make(chan []reply, 1)
		c.pollMembers(ctx, peers, r.replies)
	}
	return c.proposePlan(ctx, c.View().Index, cmds)
}

func (c *Control) logQuarantine(q *state.SetQuarantine) {
	switch {
	case q.To.Isolated():
		c.log.Warn("quarantining a slow member", "member", q.Member, "cause", q.To.Cause)
	case q.To.IsZero():
		c.log.Info("ending a member's quarantine", "member", q.Member)
	default:
		c.log.Info("a quarantined member returns", "member", q.Member, "share_of_streams", q.To.Share())
	}
}

// pollMembers requests the status of all live members, including this one, in the background. It sends
// the replies to out.
func (c *Control) pollMembers(ctx context.Context, peers map[string]gossip.Peer, out chan<- []reply) {
	self := c.cfg.Self.ServerID
	members := slices.DeleteFunc(slices.Clone(c.View().Members), func(m state.Member) bool {
		return m.ServerID != self && (!peers[m.ServerID].Alive || peers[m.ServerID].Boot != m.Boot)
	})
	c.statusRPCs.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, c.cfg.StuckAfter/stuckRounds)
		defer cancel()
		replies := make([]reply, len(members))
		var all sync.WaitGroup
		for i, m := range members {
			if m.ServerID == self {
				replies[i] = reply{member: m, status: c.status()}
				continue
			}
			all.Go(func() {
				st, err := c.fetchStatus(ctx, m.Name)
				if replies[i] = (reply{m, st, err, c.deps.Slow(m.Name)}); err != nil && replies[i].slow && c.deps.Cause != nil {
					replies[i].status.Intake.Cause = c.deps.Cause(m.Name)
				}
			})
		}
		all.Wait()
		out <- replies
		c.poke()
	})
}

// evaluate records a round and returns the commands that set or clear Stuck. If most members did not
// respond, the leader itself is probably isolated, so it returns no commands. pressed is Deps.Congested.
func (r *healthCheck) evaluate(replies []reply, v *state.View, pressed bool) (out []state.Command) {
	r.clock = r.clock.Add(r.period)
	silent := 0
	for _, a := range replies {
		if a.err != nil && !a.busy() {
			silent++
		}
	}
	if 2*silent > len(replies) {
		r.isolatedRounds++
		return nil
	}
	r.isolatedRounds = 0
	last := r.members
	r.members = map[string]*memberProgress{}
	for _, a := range replies {
		m, _ := v.Member(a.member.Name)
		if m.Boot != a.member.Boot {
			continue
		}
		p := last[m.Name]
		if p == nil || p.boot != m.Boot {
			p = &memberProgress{boot: m.Boot, goal: r.commitIndex}
		}
		r.members[m.Name] = p
		if !a.busy() {
			p.responds, p.unreached = a.err == nil && a.status.Member, a.status.Unreached
			if p.leaderless++; !a.status.Leaderless {
				p.leaderless = 0
			}
		}
		why := a.problem(p.goal)
		switch {
		case why == "":
			p.goal, p.failing, p.passed = r.commitIndex, admission.Deadline{}, p.passed+1
		case p.failing.Set():
		case a.err == nil && !a.status.Member:
			p.failing, p.passed = admission.NewDeadline(r.clock.Add(-r.period), joiningStuckRounds*r.period), 0
		default:
			p.failing, p.passed = admission.NewDeadline(r.clock.Add(-r.period), stuckRounds*r.period), 0
		}
		switch stuck := p.failing.Expired(r.clock, (pressed || a.slow || a.busy()) && !a.blamesItself()); {
		case m.Stuck == "" && stuck:
			out = append(out, state.Command{Stuck: &state.Stuck{Member: m.Name, Boot: m.Boot, Why: why}})
		case m.Stuck != "" && p.passed >= stuckRounds:
			out = append(out, state.Command{Stuck: &state.Stuck{Member: m.Name, Boot: m.Boot}})
		}
	}
	return out
}

// unready returns plan.Input.Unready: for each live member, how many live members it has no link to.
// A process that has not responded counts more, and one that still loads its snapshot most: gossip
// shows it alive before the log knows it.
func (r *healthCheck) unready(v *state.View, peers map[string]gossip.Peer, health map[string]plan.Health) map[string]int {
	out := map[string]int{}
	for _, m := range v.Members {
		switch p, peer := r.members[m.Name], peers[m.ServerID]; {
		case !isAlive(health, m.Name) || m.Quarantine.Isolated():
		case peer.Alive && peer.Boot != m.Boot:
			out[m.Name] = len(v.Members) + 1
		case p == nil || p.boot != m.Boot || !p.responds:
			out[m.Name] = len(v.Members)
		default:
			for _, name := range p.unreached {
				if isAlive(health, name) {
					out[m.Name]++
				}
			}
		}
	}
	return out
}

// busy reports whether the member rejected or missed the RPC because of overload.
func (a *reply) busy() bool { return errors.Is(a.err, link.ErrBusy) || a.err != nil && a.slow }

// blamesItself reports whether the member names a cause of its failure that pressure does not explain.
func (a *reply) blamesItself() bool {
	return a.status.Stalled != "" || a.status.LowSpace || a.status.Intake.Cause == string(admission.Disk)
}

// problem returns the reason why a member fails the health check, or "".
func (a *reply) problem(goal uint64) string {
	switch {
	case a.busy():
		return "it is too slow to respond"
	case a.err != nil || a.status.ServerID != a.member.ServerID:
		return fmt.Sprintf("its link port %s does not respond: check the firewall", a.member.Link)
	case a.status.Stalled != "":
		return fmt.Sprintf("its index is stalled: %s makes no progress", a.status.Stalled)
	case a.status.Intake.Cause == string(admission.Disk):
		return "its disk makes no progress"
	case a.status.Leaderless && !a.status.LowSpace:
		return fmt.Sprintf("its Raft port %s receives nothing from the leader: check the firewall", a.member.Raft)
	case a.status.Applied >= goal:
		return ""
	case a.status.LowSpace:
		return "it does not apply the Raft log: its disk is full"
	}
	return "it does not apply the Raft log"
}
