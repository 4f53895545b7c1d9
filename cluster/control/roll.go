package control

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/transport/link"
)

// patience is how many rounds in a row a member must miss to count as stuck, and must be
// there for to count no more: they take Config.StuckAfter.
const patience = 5

// arriving is the same for a process that does not know yet that it is a member: an attempt of
// raft to reach it that began while its machine was off takes ten seconds to fail.
const arriving = 4 * patience

// roll is what a leader knows of the part that members take. Gossip, raft and links have ports
// of their own: a member whose link port is blocked, or whose disk takes no entries, is alive
// to gossip, and would hold up whatever waits for it. So the leader calls every member, over the
// links, and notes in the log who is stuck.
type roll struct {
	called  time.Time    // when the last round began
	answers chan []reply // of the round under way; nil = none is
	decided uint64       // what the log had decided when it began
	of      map[string]*part
	deaf    int // rounds in a row in which most members did not answer this leader
}

// part is what is known of one process of a member.
type part struct {
	boot uint64
	goal uint64 // log index that it has to have applied by the next round: what was decided when it last had
	// missed and took are rounds in a row, up to now, without and with its taking part.
	missed, took int
	leaderless   int // rounds in a row in which it responded without a leader
	// responds: it responded as a member in the latest round, and had no link to the members unreached.
	responds  bool
	unreached []string
}

// reply is the answer of a member in a round.
type reply struct {
	member state.Member
	status status
	err    error
}

// callRoll judges a round that is over, and begins the next one when it is time.
func (c *Control) callRoll(ctx context.Context, peers map[string]gossip.Peer) error {
	r := &c.leader.roll
	var found []state.Command
	select {
	case answers := <-r.answers:
		r.answers, found = nil, r.judge(answers, c.View())
	default:
	}
	if r.answers == nil && time.Since(r.called) >= c.cfg.StuckAfter/patience {
		r.called, r.decided, r.answers = time.Now(), c.deps.Log.CommitIndex(), make(chan []reply, 1)
		c.askAll(ctx, peers, r.answers)
	}
	return c.carryOut(ctx, c.View().Index, found)
}

// askAll asks all members that gossip hears, this one too, for their status; out gets the answers.
func (c *Control) askAll(ctx context.Context, peers map[string]gossip.Peer, out chan<- []reply) {
	self := c.cfg.Self.ServerID
	members := slices.DeleteFunc(slices.Clone(c.View().Members), func(m state.Member) bool {
		return m.ServerID != self && (!peers[m.ServerID].Alive || peers[m.ServerID].Boot != m.Boot)
	})
	c.asking.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, c.cfg.StuckAfter/patience)
		defer cancel()
		answers := make([]reply, len(members))
		var all sync.WaitGroup
		for i, m := range members {
			if m.ServerID == self {
				answers[i] = reply{member: m, status: c.status()}
				continue
			}
			all.Go(func() {
				st, err := c.askStatus(ctx, m.Name)
				answers[i] = reply{m, st, err}
			})
		}
		all.Wait()
		out <- answers
		c.poke()
	})
}

// judge returns what the log is to note after a round. A leader that most members do not answer
// is itself the one that is cut off, and judges nobody.
func (r *roll) judge(answers []reply, v *state.View) (out []state.Command) {
	silent := 0
	for _, a := range answers {
		if a.err != nil && !a.busy() {
			silent++
		}
	}
	if 2*silent > len(answers) {
		r.deaf++
		return nil
	}
	r.deaf = 0
	last := r.of
	r.of = map[string]*part{}
	for _, a := range answers {
		m, _ := v.Member(a.member.Name)
		if m.Boot != a.member.Boot {
			continue
		}
		p := last[m.Name]
		if p == nil || p.boot != m.Boot {
			p = &part{boot: m.Boot, goal: r.decided}
		}
		r.of[m.Name] = p
		if a.busy() {
			continue
		}
		p.responds, p.unreached = a.err == nil && a.status.Member, a.status.Unreached
		if p.leaderless++; !a.status.Leaderless {
			p.leaderless = 0
		}
		why := a.lack(p.goal)
		if why == "" {
			p.goal, p.missed, p.took = r.decided, 0, p.took+1
		} else {
			p.missed, p.took = p.missed+1, 0
		}
		limit := patience
		if a.err == nil && !a.status.Member {
			limit = arriving
		}
		switch {
		case m.Stuck == "" && p.missed >= limit:
			out = append(out, state.Command{Stuck: &state.Stuck{Member: m.Name, Boot: m.Boot, Why: why}})
		case m.Stuck != "" && p.took >= patience:
			out = append(out, state.Command{Stuck: &state.Stuck{Member: m.Name, Boot: m.Boot}})
		}
	}
	return out
}

// unready returns plan.Input.Unready: for each live member, how many live members it has no link to.
// A process that has not responded counts more, and one that still loads its snapshot most: gossip
// shows it alive before the log knows it.
func (r *roll) unready(v *state.View, peers map[string]gossip.Peer, health map[string]plan.Health) map[string]int {
	out := map[string]int{}
	for _, m := range v.Members {
		switch p, heard := r.of[m.Name], peers[m.ServerID]; {
		case !isAlive(health, m.Name):
		case heard.Alive && heard.Boot != m.Boot:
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

// busy reports that the member is there and has no time for the question: that says nothing.
func (a *reply) busy() bool { return errors.Is(a.err, link.ErrBusy) }

// lack says what keeps a member from taking part, "" = nothing.
func (a *reply) lack(goal uint64) string {
	switch {
	case a.err != nil || a.status.ServerID != a.member.ServerID:
		return fmt.Sprintf("its link port %s does not respond: check the firewall", a.member.Link)
	case a.status.Stalled != "":
		return fmt.Sprintf("its index is stalled: %s makes no progress", a.status.Stalled)
	case a.status.Leaderless && !a.status.LowSpace:
		return fmt.Sprintf("its Raft port %s receives nothing from the leader: check the firewall", a.member.Raft)
	case a.status.Applied >= goal:
		return ""
	case a.status.LowSpace:
		return "it does not apply the Raft log: its disk is full"
	}
	return "it does not apply the Raft log"
}
