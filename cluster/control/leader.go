package control

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/internal/budget"
	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/state"
)

const (
	// minTransferInterval is the minimum time between two attempts to transfer leadership. Each causes
	// an election, which the successor may lose if it cannot reach a quorum.
	minTransferInterval = 5 * time.Second
	// removedServerGrace is how long a removed member stays a Raft server, so that it learns of its
	// removal. unadmittedServerGrace is how long a dead server that never became a member stays.
	removedServerGrace, unadmittedServerGrace = 3 * time.Second, 30 * time.Second
	// refusalBackoff is how long the leader waits after a plan or an admission has failed.
	refusalBackoff = time.Second
)

// leaderState is the leader's memory between steps. It belongs to the goroutine of Run, and is reset
// by any step in which this node is not the leader.
type leaderState struct {
	arrival     time.Time                   // when the latest new member was admitted
	orphans     map[raft.ServerID]time.Time // when each Raft server was first seen without a member
	planned     *planInput                  // the last input for which the planner had no commands
	pacing      pacing
	weights     weighing
	planAgain   time.Time               // earliest time for the next plan
	introducing map[string]introduction // failed admissions, by server ID
	recoveries  []*recovery             // failovers in progress, for logging
	healthCheck healthCheck
	deficitsDue bool // members have reported since publishDeficits
	handovers   handoverClock
	leaving     map[string]time.Time // when each member was first seen leaving, by name
}

// lead runs the leader's duties, the most urgent first. It stops early if leadership is lost.
func (c *Control) lead(ctx context.Context, peers map[string]gossip.Peer, health map[string]plan.Health) error {
	if c.View().Cluster.ClusterID == "" {
		return nil // the bootstrap is in progress
	}
	if c.checkOwnProtocol(true) != nil {
		return nil // Run returns the error
	}
	c.logRecoveries()
	// A failed duty must not block the others.
	var errs []error
	for _, duty := range []func() error{
		func() error { return c.introduce(ctx, peers) },
		func() error { return c.raiseProtocol(ctx, peers) },
		func() error { return c.evict(ctx, peers, health) },
		func() error { return c.checkMembers(ctx, peers) },
		func() error { return c.transferLeadership(ctx, peers) },
		func() error { return c.bypassPartition(ctx, peers) },
		func() error { return c.resignUnheard(ctx, peers, health) },
		func() error { return c.plan(ctx, peers) },
		func() error { return c.reconcileServers(ctx, peers) },
	} {
		err := duty()
		if errors.Is(err, raftlog.ErrNoLeader) || errors.Is(err, raftlog.ErrUnknownOutcome) || ctx.Err() != nil {
			return err
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// seats returns the Raft servers as seats and by ID, and the number of members that are not leaving.
// It assumes that live, fit servers are caught up; checkCaughtUp verifies that.
func (c *Control) seats(peers map[string]gossip.Peer) (seats []seat, servers map[string]raftlog.Server, staying int, err error) {
	list, err := c.deps.Log.Servers()
	if err != nil {
		return nil, nil, 0, err
	}
	byID, servers := map[string]state.Member{}, map[string]raftlog.Server{}
	for _, m := range c.View().Members {
		byID[m.ServerID] = m
		if m.Phase == state.Active {
			staying++
		}
	}
	machines := c.View().Machines()
	for _, s := range list {
		id := string(s.ID)
		servers[id] = s
		m, member := byID[id]
		one := seat{id: id, name: cmp.Or(m.Name, peers[id].Name, id), zone: m.Zone, machine: machines[m.Name], voter: s.Voter, self: id == c.cfg.Self.ServerID}
		one.alive = one.self || peers[id].Alive
		one.removed = !member
		one.stays = member && m.Phase == state.Active
		rights := c.rightsOf(m)
		one.fit, one.abstains = rights.Vote, !rights.Lead
		one.ready = one.alive && one.fit
		seats = append(seats, one)
	}
	return seats, servers, staying, nil
}

// reconcileServers removes orphaned Raft servers, and promotes or demotes at most one server.
func (c *Control) reconcileServers(ctx context.Context, peers map[string]gossip.Peer) error {
	members := c.View().Members
	seats, _, staying, err := c.seats(peers)
	if err != nil {
		return err
	}
	if err := c.removeOrphans(ctx, seats, peers); err != nil {
		return err
	}
	if promote, demote := nextVoter(seats, staying); promote == nil && demote == nil {
		return nil
	}
	c.checkCaughtUp(ctx, seats)
	if !slices.Equal(members, c.View().Members) {
		return nil // a server that responded may have been removed since; the next step checks again
	}
	promote, demote := nextVoter(seats, staying)
	switch {
	case promote != nil:
		c.log.Info("promoting a member to voter", "member", promote.name)
		_, err := c.deps.Log.Promote(raft.ServerID(promote.id))
		c.poke()
		return err
	case demote != nil:
		c.log.Info("demoting a member to non-voter", "member", demote.name, "alive", demote.alive)
		c.poke()
		return c.deps.Log.Demote(raft.ServerID(demote.id))
	}
	return nil
}

// resign transfers the leadership of a node that is stalled, slow or cannot append. It precedes the
// other duties, because they wait for commands that such a node may be unable to apply.
func (c *Control) resign(ctx context.Context, peers map[string]gossip.Peer) error {
	if id, _ := c.deps.Log.Leader(); string(id) != c.cfg.Self.ServerID || !c.deps.Log.Abstains() {
		return nil
	}
	return c.transferLeadership(ctx, peers)
}

// transferLeadership transfers leadership if this node is leaving, removed, shutting down, abstaining,
// low on disk space, or isolated from everything but Raft. The successor must have the whole log, or it
// could not win the election.
func (c *Control) transferLeadership(ctx context.Context, peers map[string]gossip.Peer) error {
	m, member := c.View().Member(c.cfg.Self.Name)
	leaving, low := !member || m.Phase == state.Leaving, c.deps.LowSpace()
	isolated, ending := c.roster.Isolated(), c.ending.Load()
	unfit := c.deps.Log.Abstains()
	if !leaving && !low && !isolated && !ending && !unfit || time.Since(c.lastTransfer) < minTransferInterval {
		return nil
	}
	seats, servers, _, err := c.seats(peers)
	if err != nil {
		return err
	}
	orFull := leaving || ending || isolated || unfit // low disk space alone does not justify moving to another full disk
	if successor(seats, orFull) != nil {
		c.lastTransfer = time.Now()
		if !isolated { // an isolated leader cannot poll the servers, so it relies on Raft's own check
			c.checkCaughtUp(ctx, seats)
		}
	}
	broken := low || isolated || c.deps.Log.Full() || c.deps.Log.DiskStalled() || c.deps.Stalled() != ""
	if onlyBehind := !leaving && !ending && !broken && m.Quarantine.IsZero(); onlyBehind {
		seats = slices.DeleteFunc(seats, func(s seat) bool { return s.resigned })
	}
	to, deaf := successor(seats, orFull), unfit && c.deps.Congested() // a full card loses the responses
	if to == nil && deaf {
		to = pick(seats, func(s seat) bool { return s.voter && !s.abstains && s.silent && c.roster.KeptUp(s.name) }, byName)
	}
	if to == nil {
		if low {
			c.lastTransfer = time.Now()
			c.log.Warn("the disk is nearly full, but no other live voter has enough disk space to take over leadership")
		}
		return nil
	}
	return c.transferTo(ctx, to, servers[to.id], !isolated && !deaf, slog.LevelInfo, "transferring leadership",
		"leaving", leaving, "ending", ending, "low_space", low, "unanswered", isolated, "unfit", unfit)
}

// transferTo transfers leadership, logs the reason, and returns raftlog.ErrNoLeader. With await, it returns nil instead if
// the successor does not get the whole log in time.
func (c *Control) transferTo(ctx context.Context, to *seat, server raftlog.Server, await bool, level slog.Level, reason string, args ...any) error {
	defer c.deps.Log.Hold()()
	if await { // the successor has followed this leader, so its last index refers to the same log
		if _, has := c.awaitStatus(ctx, to, func(st *status) bool { return st.Last >= c.deps.Log.LastIndex() }); !has {
			return nil
		}
	}
	c.lastTransfer = time.Now()
	if err := c.deps.Log.TransferLeadership(server); err != nil {
		return err
	}
	c.log.Log(ctx, level, reason, append([]any{"to", to.name}, args...)...)
	return fmt.Errorf("%w: given to %s", raftlog.ErrNoLeader, to.name)
}

const (
	// catchUpTimeout is how long a server has to show that it has the leader's whole log.
	// catchUpPollInterval is the delay between status requests.
	catchUpTimeout, catchUpPollInterval = 500 * time.Millisecond, 20 * time.Millisecond
)

// checkCaughtUp polls the servers and updates seats before a change of voters or leadership. A non-voter
// that lacks part of this leader's log is not ready, and such a voter does not count as alive. A lagging
// server may know an older configuration. It would not vote for a server promoted since, so the cluster
// might be unable to elect the next leader.
//
// The check uses the commit index, because stored entries may be left over from an older term.
func (c *Control) checkCaughtUp(ctx context.Context, seats []seat) {
	all := c.deps.Log.LastIndex()
	var wg sync.WaitGroup
	for i := range seats {
		s := &seats[i]
		if s.self || !s.alive || !s.voter && !s.ready {
			continue
		}
		wg.Go(func() {
			st, follows := c.awaitStatus(ctx, s, func(st *status) bool { return st.Committed >= all })
			s.full, s.abstains, s.silent = st.LowSpace, s.abstains || st.Abstains, st.ServerID == ""
			s.ready, s.resigned = s.ready && follows, st.Resigned
			s.alive = s.alive && (follows || !s.voter)
		})
	}
	wg.Wait()
}

// awaitStatus polls a server until good accepts its status, for at most catchUpTimeout. It returns the latest status.
func (c *Control) awaitStatus(ctx context.Context, s *seat, good func(*status) bool) (st status, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	for {
		if got, err := c.fetchStatus(ctx, s.name, briefStatus); err == nil && got.ServerID == s.id {
			if st = got; good(&st) {
				return st, true
			}
		}
		select {
		case <-ctx.Done():
			return st, false
		case <-time.After(catchUpPollInterval):
		}
	}
}

// removeOrphans removes Raft servers that have no member. A removed member's server goes once it knows
// of the removal, is dead, or removedServerGrace has passed. A dead server that never became a member
// goes after unadmittedServerGrace. A live voter must be demoted first.
func (c *Control) removeOrphans(ctx context.Context, seats []seat, peers map[string]gossip.Peer) error {
	view := c.View()
	orphans := map[raft.ServerID]time.Time{}
	defer func() { c.leader.orphans = orphans }()
	for _, s := range seats {
		id := raft.ServerID(s.id)
		if s.self || s.voter && s.alive || slices.ContainsFunc(view.Members, func(m state.Member) bool { return m.ServerID == s.id }) {
			continue
		}
		since, known := c.leader.orphans[id]
		if !known {
			since = time.Now()
		}
		orphans[id] = since
		wait := unadmittedServerGrace
		if slices.ContainsFunc(view.Removed, func(r state.Removal) bool { return r.ServerID == s.id }) {
			wait = removedServerGrace
			if p := peers[s.id]; !p.Alive || c.knowsOfRemoval(ctx, p.Name, s.id) {
				wait = 0
			}
		} else if peers[s.id].Alive {
			continue // about to be admitted or refused
		}
		if time.Since(since) < wait {
			continue
		}
		c.log.Info("removing a server from the Raft configuration", "server", s.id)
		if err := c.deps.Log.RemoveServer(id); err != nil {
			return err
		}
		delete(orphans, id)
	}
	return nil
}

func (c *Control) knowsOfRemoval(ctx context.Context, name, serverID string) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	st, err := c.fetchStatus(ctx, name, briefStatus)
	return err == nil && st.ServerID == serverID && st.Removed
}

// planInput holds everything that a plan depends on, so that an unchanged input can be skipped.
type planInput struct {
	index     uint64
	rights    map[string]roster.Rights
	hold      [3]bool // for members that join, streams that move, and members that are behind
	rebalance bool
	weights   []float64
	loads     *plan.Loads
	room      *plan.Room
}

func (p *planInput) equal(o *planInput) bool {
	return p != nil && p.index == o.index && p.hold == o.hold && p.rebalance == o.rebalance && p.loads == o.loads && p.room == o.room &&
		maps.Equal(p.rights, o.rights) && slices.Equal(p.weights, o.weights)
}

// plan runs the planner and proposes its commands. After an empty plan, the planner does not run again
// until its input changes.
func (c *Control) plan(ctx context.Context, peers map[string]gossip.Peer) error {
	now := time.Now()
	view, rights, health := c.followRoster(peers)
	input := plan.Input{View: view, Rights: rights, MaxMoves: c.cfg.MaxMoves}
	c.leader.noteLeaving(input.View, now)
	pacing := &c.leader.pacing
	pacing.follow(now, view, rights)
	c.roster.NoteChange(pacing.lastChange())
	evacuation := evacuation{input.View, rights, &pacing.rates}
	if cmds := evacuation.withdrawOffers(); len(cmds) > 0 {
		return c.proposePlan(ctx, input.View.Index, cmds)
	}
	if cmds := withdrawUnreachable(view, pacing.unreachable); len(cmds) > 0 {
		return c.proposePlan(ctx, view.Index, cmds)
	}
	c.leader.handovers.renew(now, c.deps.Adopting)
	if cmds := c.leader.handovers.overdue(now, input.View, health, c.deps.Slow); len(cmds) > 0 {
		for _, cmd := range cmds {
			if h := cmd.Handover; h.Step == state.HandoverCancel {
				c.holdAfterCancel(now, h.Source, view.Assignments[h.Source].Handover, rights)
			}
		}
		return c.proposePlan(ctx, input.View.Index, cmds)
	}
	input.Room = c.room(view)
	if input.Room != nil && input.Room.Fill() > budget.TightFill {
		pacing.delay = 0
	}
	input.Hold = now.Sub(c.leader.arrival) < c.cfg.Settle
	if c.deps.Weights != nil {
		c.leader.weights.update(now, c.cfg.WeighEvery, &c.deps, input)
		input.Weights, input.Loads = c.leader.weights.used, c.leader.weights.loads
		input.MaxMoves = c.leader.weights.latest.MaxMoves(input.MaxMoves)
		// Wait for weights, so as not to undo a weighted placement by the previous leader.
		input.Hold = input.Hold || input.Weights == nil
	}
	input.Streams = pacing.streams(now)
	c.publishDeficits(now, input)
	limit, running := handoverLimit(input.View, input.Loads), len(input.View.Handovers())
	batch := min(limit, balanceHandovers) - running
	if input.Streams.Behind {
		limit = reliefLimit(limit, pacing.receivers, pacing.rates.mean())
		batch = limit - running
	}
	in := &planInput{
		index: input.View.Index, rights: rights, hold: [3]bool{input.Hold, input.Streams.Balancing, input.Streams.Relieving},
		rebalance: batch > 0 && pacing.due(now, input.Streams) && unresponsiveOwner(view, rights) == "",
		weights:   input.Weights, loads: input.Loads, room: input.Room,
	}
	if now.Before(c.leader.planAgain) || c.leader.planned.equal(in) {
		return nil
	}
	if in.rebalance {
		input.MaxRebalanced = batch
	}
	cmds := plan.Next(input)
	if in.rebalance {
		pacing.planned(now, slices.ContainsFunc(cmds, func(cmd state.Command) bool { return movesForBalance(input.View, health, cmd) }), running > 0)
		in.rebalance = false
		pacing.joining = pacing.joining && (input.Hold || pacing.balancing || pacing.unready)
	}
	failovers, cmds := evacuation.split(cmds)
	cmds, later := append(failovers, offerInstead(input.View, health, limit, cmds)...), false
	cmds = slices.DeleteFunc(cmds, func(cmd state.Command) bool {
		wait := cmd.Remove != nil && (c.votes(*cmd.Remove) || c.stillServes(*cmd.Remove, now))
		later = later || wait
		return wait
	})
	if len(cmds) == 0 {
		if !later {
			c.leader.planned = in
		}
		return nil
	}
	if err := c.proposePlan(ctx, input.View.Index, cmds); err != nil {
		c.leader.planAgain = now.Add(refusalBackoff)
		return fmt.Errorf("plan: %w", err)
	}
	c.noteFailovers(input.View, health, cmds)
	c.poke()
	return nil
}

// votes reports whether a member is still a voter, and returns true on an error. A removed member's
// process exits, so a voter, and above all the leader, must be demoted before its removal.
func (c *Control) votes(name string) bool {
	m, ok := c.View().Member(name)
	votes, err := c.hasVote(m.ServerID)
	return err != nil || ok && votes
}

// hasVote reports whether a server is a voter in this node's Raft configuration.
func (c *Control) hasVote(serverID string) (bool, error) {
	servers, err := c.deps.Log.Servers()
	return slices.ContainsFunc(servers, func(s raftlog.Server) bool { return s.Voter && string(s.ID) == serverID }), err
}
