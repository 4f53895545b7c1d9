package control

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/state"
)

const (
	// removedServerGrace is how long a removed member stays a Raft server, so that it learns of its removal.
	removedServerGrace = 3 * time.Second
	// unadmittedServerGrace is how long a dead server that never became a member stays.
	unadmittedServerGrace = 30 * time.Second
	// catchUpTimeout is how long a server has to show that it has the leader's whole log.
	catchUpTimeout = 500 * time.Millisecond
	// catchUpPollInterval is the delay between status requests during that time.
	catchUpPollInterval = 20 * time.Millisecond
)

// listServers returns the Raft servers, and the number of members that are not leaving.
// It assumes that live servers which may vote are caught up; checkCaughtUp verifies that.
func (c *Control) listServers(peers map[string]gossip.Peer) (servers []server, staying int, err error) {
	configuration, err := c.deps.Log.Servers()
	if err != nil {
		return nil, 0, err
	}
	byID := map[string]state.Member{}
	for _, m := range c.View().Members {
		byID[m.ServerID] = m
		if m.Phase == state.Active {
			staying++
		}
	}
	zones := c.View().Zones()
	machines := c.View().Machines()
	for _, entry := range configuration {
		id := string(entry.ID)
		m, isMember := byID[id]
		rights := c.rightsOf(m)
		self := id == c.cfg.Self.ServerID
		servers = append(servers, server{
			id:         id,
			name:       cmp.Or(m.Name, peers[id].Name, id),
			zone:       zones[m.Name],
			machine:    machines[m.Name],
			entry:      entry,
			voter:      entry.Voter,
			self:       self,
			membership: membershipOf(m, isMember),
			heard:      self || peers[id].Alive,
			fit:        rights.Vote,
			mayLead:    rights.Lead,
		})
	}
	return servers, staying, nil
}

func membershipOf(m state.Member, isMember bool) membership {
	switch {
	case !isMember:
		return memberRemoved
	case m.Phase != state.Active:
		return memberLeaves
	}
	return memberStays
}

// reconcileServers removes orphaned Raft servers, and promotes or demotes at most one server.
func (c *Control) reconcileServers(ctx context.Context, peers map[string]gossip.Peer) error {
	members := c.View().Members
	servers, staying, err := c.listServers(peers)
	if err != nil {
		return err
	}
	if err := c.removeOrphans(ctx, servers, peers); err != nil {
		return err
	}
	if promote, demote := nextVoter(servers, staying); promote == nil && demote == nil {
		return nil
	}
	c.checkCaughtUp(ctx, servers)
	if !slices.Equal(members, c.View().Members) {
		return nil // a server that responded may have been removed since; the next step checks again
	}
	promote, demote := nextVoter(servers, staying)
	switch {
	case promote != nil:
		c.log.Info("promoting a member to voter", "member", promote.name)
		_, err := c.deps.Log.Promote(raft.ServerID(promote.id))
		c.wakeRun()
		return err
	case demote != nil:
		c.log.Info("demoting a member to non-voter", "member", demote.name, "alive", demote.alive())
		c.wakeRun()
		return c.deps.Log.Demote(raft.ServerID(demote.id))
	}
	return nil
}

// checkCaughtUp polls the servers and updates servers before a change of voters or leadership. A non-voter
// that lacks part of this leader's log is not ready, and such a voter does not count as alive. A lagging
// server may know an older configuration. It would not vote for a server promoted since, so the cluster
// might be unable to elect the next leader.
//
// The check uses the commit index, because stored entries may be left over from an older term.
func (c *Control) checkCaughtUp(ctx context.Context, servers []server) {
	lastIndex := c.deps.Log.LastIndex()
	var wg sync.WaitGroup
	for i := range servers {
		s := &servers[i]
		matters := s.voter || s.ready()
		if s.self || !s.alive() || !matters {
			continue
		}
		wg.Go(func() {
			st, caughtUp := c.awaitStatus(ctx, s, func(st *status) bool { return st.Committed >= lastIndex })
			s.reported = st
			switch {
			case caughtUp:
				s.poll = pollCaughtUp
			case st.ServerID == "":
				s.poll = pollSilent
			default:
				s.poll = pollLagging
			}
		})
	}
	wg.Wait()
}

// awaitStatus polls a server until accept approves its status, for at most catchUpTimeout. It returns the latest status.
func (c *Control) awaitStatus(ctx context.Context, s *server, accept func(*status) bool) (st status, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	for {
		if got, err := c.fetchStatus(ctx, s.name, briefStatus); err == nil && got.ServerID == s.id {
			st = got
			if accept(&st) {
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
func (c *Control) removeOrphans(ctx context.Context, servers []server, peers map[string]gossip.Peer) error {
	view := c.View()
	orphans := map[raft.ServerID]time.Time{}
	defer func() { c.leader.orphans = orphans }()
	for _, s := range servers {
		id := raft.ServerID(s.id)
		isMember := slices.ContainsFunc(view.Members, func(m state.Member) bool { return m.ServerID == s.id })
		liveVoter := s.voter && s.alive()
		if s.self || liveVoter || isMember {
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
