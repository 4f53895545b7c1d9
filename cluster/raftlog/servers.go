package raftlog

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
)

// Server is one server in the Raft configuration.
type Server struct {
	ID      raft.ServerID
	Address raft.ServerAddress
	Voter   bool
}

// serverTimeout bounds one change of the Raft configuration.
const serverTimeout = 10 * time.Second

// Servers returns the servers in the latest Raft configuration.
func (l *Log) Servers() ([]Server, error) {
	f := l.raft.GetConfiguration() // resolves immediately, so await is not needed
	if err := f.Error(); err != nil {
		return nil, fmt.Errorf("raft configuration: %w", err)
	}
	var out []Server
	for _, s := range f.Configuration().Servers {
		out = append(out, Server{s.ID, s.Address, s.Suffrage == raft.Voter})
	}
	return out, nil
}

// AddServer adds a non-voter, or changes the address of an existing server. It must be called on the leader.
//
// Raft requires unique addresses, but restarted nodes may take over each other's, possibly all at once. The
// previous holder of addr therefore gets a placeholder until AddServer is called with its new address.
func (l *Log) AddServer(id raft.ServerID, addr raft.ServerAddress) error {
	servers, err := l.Servers()
	if err != nil {
		return err
	}
	voter := false
	for _, s := range servers {
		switch {
		case s.ID == id && s.Address == addr:
			return nil
		case s.ID == id:
			voter = s.Voter
		case s.Address == addr:
			if err := l.setAddress(s.ID, noAddressPrefix+raft.ServerAddress(s.ID), s.Voter); err != nil {
				return err
			}
		}
	}
	return l.setAddress(id, addr, voter)
}

// noAddressPrefix begins the placeholder address of a server whose address another server has taken.
const noAddressPrefix = "nowhere/"

// Nowhere reports whether the server has a placeholder address because another server has taken its own.
func (s Server) Nowhere() bool { return strings.HasPrefix(string(s.Address), noAddressPrefix) }

// setAddress adds a server, or changes the address of an existing one.
func (l *Log) setAddress(id raft.ServerID, addr raft.ServerAddress, voter bool) error {
	if voter {
		return l.change("change address of", id, func() raft.Future { return l.raft.AddVoter(id, addr, 0, serverTimeout) })
	}
	return l.change("add", id, func() raft.Future { return l.raft.AddNonvoter(id, addr, 0, serverTimeout) })
}

// Promote makes a non-voter a voter, unless there are MaxVoters already, and reports whether it tried. The
// caller must ensure that the server has caught up, because a voter counts toward the quorum immediately.
func (l *Log) Promote(id raft.ServerID) (bool, error) {
	servers, err := l.Servers()
	if err != nil {
		return false, err
	}
	voters := 0
	var target *Server
	for i, s := range servers {
		if s.Voter {
			voters++
		}
		if s.ID == id {
			target = &servers[i]
		}
	}
	if target == nil || target.Voter || voters >= MaxVoters {
		return false, nil
	}
	// Raft can discard the new voter's acknowledgement of this change if it arrives before the
	// leader counts that vote. If the quorum needs it, only a further entry commits the change.
	nudge := time.AfterFunc(serverTimeout/10, func() { l.raft.Barrier(serverTimeout) })
	defer nudge.Stop()
	return true, l.change("promote", id, func() raft.Future { return l.raft.AddVoter(id, target.Address, 0, serverTimeout) })
}

// RemoveServer takes a server out of raft's configuration.
func (l *Log) RemoveServer(id raft.ServerID) error {
	return l.change("remove", id, func() raft.Future { return l.raft.RemoveServer(id, 0, serverTimeout) })
}

// Demote makes a voter a non-voter.
func (l *Log) Demote(id raft.ServerID) error {
	return l.change("demote", id, func() raft.Future { return l.raft.DemoteVoter(id, 0, serverTimeout) })
}

// Hold makes this leader refuse commands with ErrNoLeader until release is called. It waits for appends in
// flight, because a later entry would leave the successor's log too short to win the election. The wait is
// bounded in case the leader is stalled.
func (l *Log) Hold() (release func()) {
	l.held.Store(true)
	for end := time.Now().Add(l.cfg.Heartbeat / 2); l.appending.Load() > 0 && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
	return func() { l.held.Store(false) }
}

// TransferLeadership makes another voter start an election immediately, and waits up to one heartbeat timeout
// for this server to step down. That voter wins if it has the whole log, which the caller must ensure with
// Hold. Otherwise any voter may win, including this one. A server that no longer leads gets ErrNoLeader.
//
// This is only the last step of Raft's LeadershipTransferToServer, which first waits for the target and refuses
// entries meanwhile. In v1.8.0, if the target does not respond and this server loses leadership during a second
// attempt, it refuses entries forever, even after it is reelected: leadershipTransfer sends its request to a
// replication goroutine that has exited.
func (l *Log) TransferLeadership(to Server) error {
	// The target does not check the sender's term, so a former leader would depose its successor. A leader whose
	// disk hangs cannot step down, and has lost its followers one timeout after its last heartbeat.
	if l.raft.State() != raft.Leader || l.disk.stalledFor(l.cfg.Heartbeat) {
		return fmt.Errorf("transfer leadership to %s: %w", to.ID, ErrNoLeader)
	}
	ctx, cancel := context.WithTimeout(context.Background(), l.cfg.Heartbeat)
	defer cancel()
	if err := l.callElection(ctx, to); err != nil {
		return fmt.Errorf("transfer leadership to %s: %w", to.ID, err)
	}
	for {
		changed := l.NextLeader()
		if l.raft.State() != raft.Leader {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil
		}
	}
}

// ErrLed means that this server is the leader, is about to become it, or has heard from one recently.
var ErrLed = errors.New("there is a leader")

// Elect asks a voter to start an election immediately, as in a leadership transfer. It is for callers that
// know from another source that the leader is dead. It returns ErrLed unless this server has missed a
// heartbeat. Heartbeats arrive every 0.1 to 0.2 heartbeat timeouts, so the threshold is 0.3.
//
// A vote counts as a heartbeat, also one for this server itself. The request would depose the winner of that election.
// A new leader's first message counts too, although Raft records no contact if the logs differ.
func (l *Log) Elect(ctx context.Context, voter Server) error {
	isRecent := func(at *time.Time) bool { return at != nil && time.Since(*at) < l.cfg.Heartbeat*3/10 }
	contacts := []*time.Time{new(l.raft.LastContact()), l.gate.stood.Load(), l.leaderFound.Load()}
	if l.raft.State() == raft.Leader || slices.ContainsFunc(contacts, isRecent) {
		return ErrLed
	}
	return l.callElection(ctx, voter)
}

// callElection sends TimeoutNow, which makes a voter start an election immediately.
func (l *Log) callElection(ctx context.Context, voter Server) error {
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(l.cfg.ServerID), Addr: l.trans.EncodePeer(raft.ServerID(l.cfg.ServerID), l.trans.LocalAddr())}
	done := make(chan error, 1)
	go func() { // bounded by the transport's timeout
		done <- l.trans.TimeoutNow(voter.ID, voter.Address, &raft.TimeoutNowRequest{RPCHeader: header}, &raft.TimeoutNowResponse{})
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// change submits a configuration change and waits for its outcome.
func (l *Log) change(verb string, id raft.ServerID, submit func() raft.Future) error {
	ctx, cancel := context.WithTimeout(context.Background(), serverTimeout)
	defer cancel()
	if _, err := await(ctx, &l.futures, submit); err != nil {
		return fmt.Errorf("%s raft server %s: %w", verb, id, err)
	}
	return nil
}

// forgetRemovedServers drops what this server has recorded as a leader about those that have left the configuration.
func (l *Log) forgetRemovedServers(gate *replicationGate) {
	servers := l.raft.GetConfiguration().Configuration().Servers // does not block
	removed := func(id raft.ServerID) bool {
		return !slices.ContainsFunc(servers, func(s raft.Server) bool { return s.ID == id })
	}
	gate.forget(removed)
	l.acks.forget(removed)
}
