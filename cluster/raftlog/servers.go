package raftlog

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/raft"
)

// Server is one server of raft's own configuration.
type Server struct {
	ID      raft.ServerID
	Address raft.ServerAddress
	Voter   bool
}

// serverTimeout bounds one change of raft's configuration or of its leader.
const serverTimeout = 10 * time.Second

// Servers returns raft's own configuration.
func (l *Log) Servers() ([]Server, error) {
	f := l.raft.GetConfiguration() // has its answer
	if err := f.Error(); err != nil {
		return nil, fmt.Errorf("raft configuration: %w", err)
	}
	var out []Server
	for _, s := range f.Configuration().Servers {
		out = append(out, Server{s.ID, s.Address, s.Suffrage == raft.Voter})
	}
	return out, nil
}

// AddServer adds a non-voter, or changes the address of a server that is there. Only
// the leader can.
//
// Raft wants each address once. Addresses change hands, though, when nodes start again on new
// ones, also all at once: so whoever had it before has none until he says where he is.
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
			if err := l.address(s.ID, nowhere+raft.ServerAddress(s.ID), s.Voter); err != nil {
				return err
			}
		}
	}
	return l.address(id, addr, voter)
}

// nowhere begins what stands for the address of a server whose last one is another's now.
const nowhere = "nowhere/"

// Nowhere reports whether the server's last address is another's now.
func (s Server) Nowhere() bool { return strings.HasPrefix(string(s.Address), nowhere) }

// address adds a server, or changes the address of one that is there.
func (l *Log) address(id raft.ServerID, addr raft.ServerAddress, voter bool) error {
	if voter {
		return l.change("change address of", id, func() raft.Future { return l.raft.AddVoter(id, addr, 0, serverTimeout) })
	}
	return l.change("add", id, func() raft.Future { return l.raft.AddNonvoter(id, addr, 0, serverTimeout) })
}

// Promote makes a server a voter, unless there are MaxVoters already. The caller makes
// sure that it has caught up: a voter counts for the quorum at once.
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

// Hold has this leader accept no commands until release is called; they fail with ErrNoLeader.
// It waits for the entries that are on their way, because one that is appended later would leave
// the successor's log too short to be elected. The wait is bounded, for a leader that is stalled.
func (l *Log) Hold() (release func()) {
	l.held.Store(true)
	for end := time.Now().Add(l.cfg.Heartbeat / 2); l.appending.Load() > 0 && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
	return func() { l.held.Store(false) }
}

// TransferLeadership has another voter stand for election at once, and waits a little for it to
// lead. It is elected if it has the whole log, which the caller makes sure of (Hold); else anybody
// may be, this server too.
//
// That is how raft's own LeadershipTransferToServer ends, which first waits for the other
// server, and accepts no entry meanwhile. When that one does not answer, and this server
// loses the lead in a second attempt, it never accepts one again, not even when it leads
// anew (v1.8.0: leadershipTransfer hands its question to a replication that has ended).
func (l *Log) TransferLeadership(to Server) error {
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

// ErrLed: a leader has been heard of a moment ago.
var ErrLed = errors.New("there is a leader")

// Elect asks a voter to stand for election at once, as a leader does that gives its lead
// away. It is for those who know by other means that the leader is dead, and fails with ErrLed
// while this server hears of one: heartbeats come after one to two tenths of the time-out, so
// it must have missed one.
func (l *Log) Elect(ctx context.Context, voter Server) error {
	if l.raft.State() == raft.Leader || time.Since(l.raft.LastContact()) < l.cfg.Heartbeat*3/10 {
		return ErrLed
	}
	return l.callElection(ctx, voter)
}

// callElection has a voter stand for election at once.
func (l *Log) callElection(ctx context.Context, voter Server) error {
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(l.cfg.ServerID), Addr: l.trans.EncodePeer(raft.ServerID(l.cfg.ServerID), l.trans.LocalAddr())}
	done := make(chan error, 1)
	go func() { // ends with the transport's time-out at the latest
		done <- l.trans.TimeoutNow(voter.ID, voter.Address, &raft.TimeoutNowRequest{RPCHeader: header}, &raft.TimeoutNowResponse{})
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// change asks for a change and waits for its outcome.
func (l *Log) change(verb string, id raft.ServerID, ask func() raft.Future) error {
	ctx, cancel := context.WithTimeout(context.Background(), serverTimeout)
	defer cancel()
	if _, err := await(ctx, &l.questions, ask); err != nil {
		return fmt.Errorf("%s raft server %s: %w", verb, id, err)
	}
	return nil
}
