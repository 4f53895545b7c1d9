package sim

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/cluster/stream"
)

// This file checks that nothing outlives its cause: no mark, refusal, warning or table entry remains for a node,
// worker or model that is gone or healthy.

// remainsFor is how long anything may remain. It covers the cause of a pressure, which is kept for 10 s.
const remainsFor = 30 * time.Second

// lastReplicaFor is how long the cause of a mark lasts if a dead node has a last replica. Ingest nodes give it up with
// their session, which ends link.Config.RetentionAge after a frame. At the latest, the resync after the grace sends one.
const lastReplicaFor = grace + 30*time.Second

// checkRemains ends a schedule.
func (w *world) checkRemains() {
	if w.cfg.Guests {
		w.loseNodeWithPushedStream()
	}
	w.requireNothing(w.remains)
}

func (w *world) requireNothing(remains func(*node) []string) {
	var found []string
	for until := time.Now().Add(remainsFor); time.Now().Before(until) && !w.failed(); w.tick(time.Second) {
		found = nil
		for _, n := range w.up() {
			for _, text := range remains(n) {
				found = append(found, n.name+" has "+text)
			}
		}
		if len(found) == 0 {
			return
		}
		w.client(&Step{}) // some tables are tidied when a command commits
	}
	if len(found) > 0 {
		slices.Sort(found)
		w.fail("remains: after %v,\n    %s", remainsFor, strings.Join(slices.Compact(found), "\n    "))
	}
}

// loseNodeWithPushedStream ends a node for good. Its pushed stream cannot move, so the node stays a member until an
// operator removes it. It must mark nothing meanwhile.
func (w *world) loseNodeWithPushedStream() {
	rng := w.guests.rng
	victim := pick(w.up(), rng.IntN(1000))
	voters := slices.DeleteFunc(victim.member.Control().Members(), func(m control.MemberInfo) bool {
		return m.Role != control.RoleLeader && m.Role != control.RoleVoter
	})
	if len(voters) < 3 {
		return
	}
	w.counts.LostForGood++
	w.addGuest(victim, true)
	w.addGuest(victim, false)
	w.traffic(time.Second)
	if rng.IntN(4) > 0 {
		w.hangLoops(victim, 3*time.Second)
		w.traffic(time.Second)
	}
	w.logf("%s is killed for good", victim.name)
	victim.kill()
	w.traffic(time.Second)
	if w.cfg.Replicas == 1 {
		w.tick(lastReplicaFor)
	}
	w.requireNothing(func(n *node) []string { return append(n.backlogs(), n.markedResponses()...) })

	w.require(quietFor, func() string { return w.removeForGood(victim) })
	if !w.failed() {
		w.awaitParity()
	}
}

// hangLoops keeps a node from reading its streams, so that it announces a backlog.
func (w *world) hangLoops(n *node, d time.Duration) {
	w.logf("the loops of %s hang for %v", n.name, d)
	w.noteStall(n.process, d)
	for _, l := range n.network.loops {
		l.Post(func() { time.Sleep(d) })
	}
}

// removeForGood asks for the removal of a dead node, and returns a problem while it is a member.
func (w *world) removeForGood(n *node) string {
	if _, member := w.view().Member(n.name); !member && n.gone {
		n.left = true
		return ""
	}
	if w.commandsInFlight.Load() == 0 {
		w.background(5*time.Second, w.up()[0], func(ctx context.Context, p *process) error {
			return p.member.Control().Remove(ctx, n.name, true)
		}, func(err error) { w.logf("removal of %s: %v", n.name, err) })
	}
	return n.name + " is not removed"
}

// remains lists what a node of a healthy cluster must not have.
func (w *world) remains(n *node) []string {
	found := slices.Concat(n.backlogs(), n.markedResponses(), n.complaints(), n.streamWarnings())
	if len(found) > 0 {
		return found // the search of the tables is the slowest
	}
	return w.entriesOfTheGone(n)
}

func (n *node) backlogs() (found []string) {
	for _, b := range n.member.AppendBacklogs(nil) {
		found = append(found, fmt.Sprintf("the backlog %+v", b))
	}
	return found
}

func (n *node) markedResponses() []string {
	for _, p := range n.w.prompts {
		if a, err := n.ask(context.Background(), p); err != nil || a.Partial || a.Stale {
			return []string{fmt.Sprintf("a response that is partial %t, stale %t: %v, error %v", a.Partial, a.Stale, a.Missing, err)}
		}
	}
	return nil
}

// complaints lists the refusals of a node, and what its /status would call a problem.
func (n *node) complaints() (found []string) {
	m := n.member
	add := func(present bool, format string, args ...any) {
		if present {
			found = append(found, fmt.Sprintf(format, args...))
		}
	}
	ready, reason, detail := m.Ready()
	// With more members than replicas, some own nothing, and readiness needs a partition.
	add(!ready && (reason != search.NotReadyJoining || n.ownsAPartition()), "no readiness: %s, %s", reason, detail)
	reason, detail = m.Isolation()
	add(reason != "", "the isolation %s: %s", reason, detail)
	add(m.Stalled() != "", "a stall: %s", m.Stalled())
	add(m.Congested(), "congestion")
	add(m.DiskFull() || m.DiskStalled(), "a full or stalled disk")
	cut := m.CutLinks()
	add(len(cut) > 0, "the cut links %v", cut)
	for _, x := range m.Control().Members() {
		add(x.Reason != "" || !m.Alive(x.Name), "the member %s as %s: %s", x.Name, x.Condition, x.Reason)
	}
	return found
}

func (n *node) ownsAPartition() bool {
	return slices.ContainsFunc(n.member.Node().View().Owners, func(owners []state.Owner) bool {
		return slices.ContainsFunc(owners, func(o state.Owner) bool { return o.Name == n.name })
	})
}

func (n *node) streamWarnings() (found []string) {
	for _, s := range n.member.Node().Ingest().Status() {
		for _, r := range s.Ranks {
			if r.State != stream.Active || r.Degraded != "" || len(r.Warnings) > 0 || s.Waiting {
				found = append(found, fmt.Sprintf("the stream %s as %v (waiting: %t), with %q %q", s.Worker, r.State, s.Waiting, r.Degraded, r.Warnings))
			}
		}
	}
	return found
}

// entriesOfTheGone lists the places in a node's memory that name a former member, a guest or a guest's model.
func (w *world) entriesOfTheGone(n *node) (found []string) {
	var former []string
	for _, left := range w.which(func(n *node) bool { return n.left }) {
		former = append(former, left.name)
	}
	if !canSearchMemory || len(former)+w.guests.added == 0 {
		return nil
	}
	synctest.Wait() // for the goroutines that the other checks have woken
	isGone := func(text string) bool {
		name, _, _ := strings.Cut(strings.TrimPrefix(text, "link-"), "-") // also its link address and server ID
		return strings.HasPrefix(text, guestPrefix) || slices.Contains(former, name)
	}
	for _, m := range searchMemory(n.member, isGone).found {
		last := m.path[max(0, len(m.path)-6):]
		found = append(found, fmt.Sprintf("the entry %q in %s", m.text, strings.Join(last, " > ")))
	}
	return found
}
