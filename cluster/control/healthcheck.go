package control

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/transport/link"
)

// healthCheck is the leader's periodic poll of all members over the links. It belongs to the goroutine of Run.
type healthCheck struct {
	started     time.Time    // when the latest round began
	commitIndex uint64       // the leader's commit index at that time
	replies     chan []reply // delivers the result of the running round; nil if none is running
	quiet       int          // consecutive rounds that began at commitIndex
}

// fullEvery is the interval, in rounds, at which the members of a quiet cluster report their idle sources.
const fullEvery = 2 * roster.Rounds

// begin starts a round, and returns what it asks for.
func (h *healthCheck) begin(now time.Time, commitIndex uint64) statusDetail {
	if commitIndex == h.commitIndex {
		h.quiet++
	} else {
		h.quiet = 0
	}
	h.started = now
	h.commitIndex = commitIndex
	h.replies = make(chan []reply, 1)
	return h.detail()
}

func (h *healthCheck) detail() statusDetail {
	if h.quiet%fullEvery == 0 {
		return fullStatus
	}
	return briefStatus
}

// reply is one member's result in a round.
type reply struct {
	member state.Member
	status status
	err    error
	slow   bool // see Pressure.Slow
}

// checkMembers gives a finished round to the roster, starts the next when it is due, and commits the roster's decisions.
func (c *Control) checkMembers(ctx context.Context, peers map[string]gossip.Peer) error {
	check := &c.leader.healthCheck
	v, rights, _ := c.followRoster(peers)
	select {
	case replies := <-check.replies:
		check.replies = nil
		c.roster.Observe(roster.Round{
			Began:         check.started,
			Commit:        check.commitIndex,
			Brief:         check.detail() == briefStatus,
			UnderPressure: c.deps.Pressure.UnderPressure(),
			Reports:       reportsOf(replies),
		})
		c.leader.pacing.observe(check.started, v, replies)
		c.leader.deficitsDue = true
	default:
	}
	if check.replies == nil && time.Since(check.started) >= c.cfg.StuckAfter/roster.Rounds {
		detail := check.begin(time.Now(), c.deps.Log.CommitIndex())
		c.pollMembers(ctx, peers, detail, check.replies)
	}
	c.testBandwidth(ctx, v, rights)
	for range v.Members { // the next plan should know of all members that failed together
		changes := c.roster.Decide(func(member string) bool {
			return plan.StreamsFit(plan.Input{View: v, Rights: rights, Headroom: c.headroom(v)}, member)
		})
		if len(changes) == 0 {
			break
		}
		for _, change := range changes {
			c.logChange(change)
			if err := c.proposePlan(ctx, v.Index, []state.Command{change.Command}); err != nil {
				return err
			}
		}
		v, rights, _ = c.followRoster(peers)
	}
	return nil
}

func (c *Control) logChange(change roster.Change) {
	switch q := change.Command.Quarantine; {
	case q == nil: // see logPlanned
	case q.To.Isolated():
		c.log.Warn("quarantining a slow member", "member", q.Member, "cause", q.To.Cause)
	default:
		after := roster.RightsOf(state.Member{Phase: state.Active, Quarantine: q.To, Reduced: q.Reduced}, 0)
		c.log.Info("changing a member's share",
			"member", q.Member, "rule", change.Rule, "share_of_streams", after.Share, "quarantined", !q.To.IsZero())
	}
}

// pollMembers requests the status of all live members, including this one, in the background. It sends
// the replies to out.
func (c *Control) pollMembers(ctx context.Context, peers map[string]gossip.Peer, detail statusDetail, out chan<- []reply) {
	self := c.cfg.Self.ServerID
	members := slices.DeleteFunc(slices.Clone(c.View().Members), func(m state.Member) bool {
		return m.ServerID != self && (!peers[m.ServerID].Alive || peers[m.ServerID].Boot != m.Boot)
	})
	c.statusRPCs.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, c.cfg.StuckAfter/roster.Rounds)
		defer cancel()
		replies := make([]reply, len(members))
		var all sync.WaitGroup
		for i, m := range members {
			if m.ServerID == self {
				replies[i] = reply{member: m, status: c.status(detail)}
				continue
			}
			all.Go(func() { replies[i] = c.pollMember(ctx, m, detail) })
		}
		all.Wait()
		out <- replies
		c.wakeRun()
	})
}

func (c *Control) pollMember(ctx context.Context, m state.Member, detail statusDetail) reply {
	st, err := c.fetchStatus(ctx, m.Name, detail)
	slow := c.deps.Pressure.Slow(m.Name)
	if err != nil && slow {
		st.Intake.Cause = c.deps.Pressure.Cause(m.Name)
	}
	return reply{member: m, status: st, err: err, slow: slow}
}

func reportsOf(replies []reply) []roster.Report {
	out := make([]roster.Report, len(replies))
	for i := range replies {
		out[i] = replies[i].report()
	}
	return out
}

func (r *reply) report() roster.Report {
	st := &r.status
	in := &r.status.Intake
	out := roster.Report{
		Name:          r.member.Name,
		Boot:          r.member.Boot,
		UnderPressure: r.slow,
		Fault:         r.fault(),
		OwnFault:      r.reportsOwnFault(),
		Applied:       st.Applied,
		LowSpace:      st.LowSpace,
		Joining:       r.err == nil && !st.Member,
		Leaderless:    st.Leaderless,
		Unreached:     st.Unreached,
		Cause:         in.Cause,
		Paused:        in.Behind,
		Queued:        in.Queued,
		Throttled:     in.Throttled,
		Loading:       in.Loading,
		Replayed:      in.Replayed,
		Utilization:   in.Utilization,
		Bytes:         make(map[uint64]uint64, len(in.Sources)),
	}
	switch {
	case r.busy():
		out.Outcome = roster.Busy
	case r.err != nil:
		out.Outcome = roster.Silent
	}
	for _, s := range in.Sources {
		out.Bytes[s.ID] = s.Bytes
		if s.Waiting {
			out.Waiting++
		}
	}
	return out
}

// busy reports whether the member rejected or missed the RPC because of overload.
func (r *reply) busy() bool { return errors.Is(r.err, link.ErrBusy) || (r.err != nil && r.slow) }

// reportsOwnFault reports whether the member names a cause of its failure that pressure does not explain.
func (r *reply) reportsOwnFault() bool {
	return r.status.Stalled != "" || r.status.LowSpace || r.status.Intake.Cause == string(admission.Disk)
}

// fault returns roster.Report.Fault.
func (r *reply) fault() string {
	switch {
	case r.busy():
		return "it is too slow to respond"
	case r.err != nil:
		return fmt.Sprintf("its link port %s does not respond: check the firewall", r.member.Link)
	case r.status.ServerID != r.member.ServerID:
		return fmt.Sprintf("a node with another data directory responds at its link port %s: restore the directory, or remove the member", r.member.Link)
	case r.status.Stalled != "":
		return fmt.Sprintf("its index is stalled: %s makes no progress", r.status.Stalled)
	case r.status.Intake.Cause == string(admission.Disk):
		return "its disk makes no progress"
	case r.status.Leaderless && !r.status.LowSpace:
		return fmt.Sprintf("its Raft port %s receives nothing from the leader: check the firewall", r.member.Raft)
	}
	return ""
}

// followRoster brings the roster up to date. It returns the view that it used, and the rights and health of its members.
func (c *Control) followRoster(peers map[string]gossip.Peer) (*state.View, map[string]roster.Rights, map[string]plan.Health) {
	v := c.View()
	c.roster.Follow(time.Now(), v, sightings(c.cfg.Self, peers))
	rights := c.roster.Rights()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.rights = rights
	return v, rights, healthOf(rights)
}

// sightings looks members up among the peers. A peer with a member's name but another server ID is a different node.
func sightings(self state.Member, peers map[string]gossip.Peer) func(state.Member) roster.Sighting {
	return func(m state.Member) roster.Sighting {
		if m.Name == self.Name {
			return roster.Sighting{Alive: true, Boot: m.Boot}
		}
		p := peers[m.ServerID]
		return roster.Sighting{Alive: p.Alive && p.Name == m.Name, Boot: p.Boot}
	}
}

// rightsOf returns a member's rights. The member may be from a later view than the roster has seen.
func (c *Control) rightsOf(m state.Member) roster.Rights {
	return roster.RightsOf(m, c.latestRights()[m.Name].States)
}

// latestRights returns the members' rights as of the latest step. The result must not be modified.
func (c *Control) latestRights() map[string]roster.Rights {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.rights
}

func healthOf(rights map[string]roster.Rights) map[string]plan.Health {
	out := make(map[string]plan.Health, len(rights))
	for name, r := range rights {
		switch {
		case r.Alive():
			out[name] = plan.Alive
		case r.States.Any(roster.Gone):
			out[name] = plan.Gone
		default:
			out[name] = plan.Dead
		}
	}
	return out
}
