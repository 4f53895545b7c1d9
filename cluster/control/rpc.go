package control

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/hashicorp/raft"
	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/transport/link"
)

// RPC methods, with their requests and responses:
//
//	log.propose       encoded command     -> state.Result (msgpack)
//	log.readindex     identity (msgpack)  -> log index, 8 bytes little-endian
//	log.status        empty               -> status (msgpack)
//	control.why       identity (msgpack)  -> why the process is not admitted, as text, or ErrRemoved
//	control.votes     identity (msgpack)  -> one byte: 1 if that server is a Raft voter, otherwise 0
//	control.voters    empty               -> voterList (msgpack)
//	control.deficits  empty               -> plan.Deficit by member (msgpack)
//	control.padding   any bytes           -> empty
//	control.withdraw  identity (msgpack)  -> one byte if that process was a member and has been
//	                                         removed; empty if it was not a member
const (
	methodPropose   = "log.propose"
	methodReadIndex = "log.readindex"
	methodStatus    = "log.status"
	methodWhy       = "control.why"
	methodVotes     = "control.votes"
	methodVoters    = "control.voters"
	methodDeficits  = "control.deficits"
	methodPadding   = "control.padding"
	methodWithdraw  = "control.withdraw"
)

// identity identifies one process of a node.
type identity struct {
	ServerID string `msgpack:"ServerID"`
	Boot     uint64 `msgpack:"Boot"`
}

// status is a node's report of its Raft progress and health. The field names are part of the wire format.
type status struct {
	ServerID   string `msgpack:"ServerID"`
	Applied    uint64 `msgpack:"Applied"`    // last log index that it has applied
	Committed  uint64 `msgpack:"Committed"`  // last log index that it knows to be committed
	Last       uint64 `msgpack:"Last"`       // last log index that it has stored
	Follows    bool   `msgpack:"Follows"`    // it is neither leader nor candidate
	Removed    bool   `msgpack:"Removed"`    // it knows that it was removed
	LowSpace   bool   `msgpack:"LowSpace"`   // its disk is nearly full or full
	Member     bool   `msgpack:"Member"`     // it knows that it is a member
	Leaderless bool   `msgpack:"Leaderless"` // it receives nothing from a Raft leader
	Abstains   bool   `msgpack:"Abstains"`   // it does not stand for election
	Stalled    string `msgpack:"Stalled"`    // the lane or event loop that makes no progress

	LeaderUnheard bool     `msgpack:"LeaderUnheard"`       // see leaderDeadInGossip
	Unreached     []string `msgpack:"Unreached,omitempty"` // see Node.Unreached
	Resigned      bool     `msgpack:"Resigned,omitempty"`  // see roster.Roster.Resigned
	Intake        Intake   `msgpack:"Intake"`
}

// statusDetail is the request for a status.
type statusDetail string

const (
	fullStatus  statusDetail = ""
	briefStatus statusDetail = "b" // without the idle sources of a member that keeps up
)

// Forwarder implements raftlog.Forwarder with RPCs. It is created before the log, because opening the
// log requires it; Serve then attaches the log. It is safe for concurrent use.
type Forwarder struct {
	calls  Calls
	gossip Gossip
	log    atomic.Pointer[raftlog.Log] // nil until Serve
}

// NewForwarder returns a Forwarder. It looks up the leader's name in the log, once that is attached,
// and otherwise in gossip.
func NewForwarder(calls Calls, gossip Gossip) *Forwarder {
	return &Forwarder{calls: calls, gossip: gossip}
}

// Serve attaches the log and registers the handler for commands that other nodes forward.
func (f *Forwarder) Serve(log *raftlog.Log) {
	f.log.Store(log)
	f.calls.Handle(methodPropose, func(ctx context.Context, _ string, req []byte) ([]byte, error) {
		r, err := log.Serve(ctx, req)
		if err != nil {
			return nil, err
		}
		return msgpack.Marshal(&r)
	})
}

// Forward implements raftlog.Forwarder.
func (f *Forwarder) Forward(ctx context.Context, leader raft.ServerID, command []byte) (state.Result, error) {
	name, ok := nameOf(f.log.Load(), f.gossip, leader)
	if !ok {
		return state.Result{}, fmt.Errorf("%w: unknown address for server %s", raftlog.ErrNoLeader, leader)
	}
	body, err := f.calls.Call(ctx, name, methodPropose, command)
	if err != nil {
		return state.Result{}, forwardError(err)
	}
	var r state.Result
	if err := state.Unmarshal(body, &r); err != nil {
		return state.Result{}, fmt.Errorf("result of %s from %s: %w", methodPropose, name, err)
	}
	return r, nil
}

// forwardError classifies the failure of a forwarded command: not executed (raftlog.ErrNoLeader),
// outcome unknown (raftlog.ErrUnknownOutcome), or permanent (any other error).
func forwardError(err error) error {
	var remote *link.CallError
	switch {
	case errors.Is(err, raftlog.ErrNoLeader), errors.Is(err, raftlog.ErrUnknownOutcome), errors.Is(err, link.ErrTooLarge):
		return err
	case errors.Is(err, link.ErrPeer), errors.Is(err, link.ErrBusy), errors.Is(err, link.ErrMethod), errors.Is(err, link.ErrClosed):
		return fmt.Errorf("%w: %w", raftlog.ErrNoLeader, err)
	case errors.As(err, &remote) && !errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, context.Canceled):
		return err
	}
	return fmt.Errorf("%w: %w", raftlog.ErrUnknownOutcome, err)
}

// nameOf returns the name of the node with a Raft server ID. log may be nil.
func nameOf(log *raftlog.Log, gossip Gossip, id raft.ServerID) (string, bool) {
	if log == nil {
		return nameAmong(nil, gossip, id)
	}
	return nameAmong(log.View().Members, gossip, id)
}

func nameAmong(members []state.Member, gossip Gossip, id raft.ServerID) (string, bool) {
	for _, m := range members {
		if m.ServerID == string(id) {
			return m.Name, true
		}
	}
	for _, p := range gossip.Peers() {
		if p.ServerID == string(id) {
			return p.Name, true
		}
	}
	return "", false
}

// ReadIndex returns a log index that covers everything committed before the call (rule Q3), as
// confirmed by the leader. It fails with raftlog.ErrNoLeader if there is no leader, and with
// ErrRemoved if this process has been removed.
func (c *Control) ReadIndex(ctx context.Context) (uint64, error) {
	index, err := c.deps.Log.ReadIndex(ctx)
	if err == nil || !errors.Is(err, raftlog.ErrNoLeader) {
		return index, err
	}
	name, err := c.leaderName()
	if err != nil {
		return 0, err
	}
	body, err := c.callWithIdentity(ctx, name, methodReadIndex)
	if errors.Is(err, ErrRemoved) {
		c.noteRemoved()
	}
	if err != nil {
		return 0, err
	}
	if len(body) != 8 {
		return 0, fmt.Errorf("answer of %s from %s: %d bytes", methodReadIndex, name, len(body))
	}
	return binary.LittleEndian.Uint64(body), nil
}

// leaderName returns the leader's name. It fails if the leader is unknown or is this node.
func (c *Control) leaderName() (string, error) {
	id, ok := c.deps.Log.Leader()
	if !ok || string(id) == c.cfg.Self.ServerID {
		return "", raftlog.ErrNoLeader
	}
	// Log.View would block while a stalled event loop holds up the log, and the status must work then.
	if name, ok := nameAmong(c.View().Members, c.deps.Gossip, id); ok {
		return name, nil
	}
	return "", fmt.Errorf("%w: unknown address for server %s", raftlog.ErrNoLeader, id)
}

// callWithIdentity makes an RPC whose request is this process's identity.
func (c *Control) callWithIdentity(ctx context.Context, name, method string) ([]byte, error) {
	req, err := msgpack.Marshal(&identity{c.cfg.Self.ServerID, c.cfg.Self.Boot})
	if err != nil {
		return nil, err
	}
	return c.deps.Calls.Call(ctx, name, method, req)
}

func (c *Control) serveReadIndex(ctx context.Context, _ string, req []byte) ([]byte, error) {
	var requester identity
	if err := state.Unmarshal(req, &requester); err != nil {
		return nil, err
	}
	index, err := c.deps.Log.ReadIndex(ctx)
	if err != nil {
		return nil, err
	}
	if c.View().WasRemoved(requester.ServerID, requester.Boot) {
		return nil, ErrRemoved
	}
	return binary.LittleEndian.AppendUint64(nil, index), nil
}

func (c *Control) fetchStatus(ctx context.Context, name string, detail statusDetail) (status, error) {
	body, err := c.deps.Calls.Call(ctx, name, methodStatus, []byte(detail))
	if err != nil {
		return status{}, err
	}
	var s status
	if err := state.Unmarshal(body, &s); err != nil {
		return status{}, fmt.Errorf("answer of %s from %s: %w", methodStatus, name, err)
	}
	return s, nil
}

func (c *Control) serveStatus(_ context.Context, _ string, req []byte) ([]byte, error) {
	s := c.status(statusDetail(req))
	return msgpack.Marshal(&s)
}

func (c *Control) status(detail statusDetail) status {
	l := c.deps.Log
	_, hasLeader := l.Leader()
	intake := c.deps.Pressure.Intake()
	intake.Cause = c.deps.Pressure.Behind()
	if detail == briefStatus && intake.Cause == "" {
		intake.Sources = slices.DeleteFunc(slices.Clone(intake.Sources), SourceIntake.omittedFromBrief)
	}
	return status{
		ServerID:      c.cfg.Self.ServerID,
		Applied:       l.AppliedIndex(),
		Committed:     l.CommitIndex(),
		Last:          l.LastIndex(),
		Follows:       l.Follows(),
		Removed:       c.isRemoved(),
		LowSpace:      c.deps.Node.LowSpace(),
		Member:        c.isMember(),
		Leaderless:    !hasLeader,
		Abstains:      l.Abstains(),
		Stalled:       c.deps.Node.Stalled(),
		LeaderUnheard: c.leaderDeadInGossip(),
		Unreached:     c.deps.Node.Unreached(),
		Resigned:      c.resigned.Load(),
		Intake:        intake,
	}
}

// serveWhy returns the reason for refusing a process, or an empty response if it is or will be
// admitted. Any node can report a removal, but only the leader knows the other reasons.
func (c *Control) serveWhy(ctx context.Context, _ string, req []byte) ([]byte, error) {
	var requester identity
	if err := state.Unmarshal(req, &requester); err != nil {
		return nil, err
	}
	if c.View().WasRemoved(requester.ServerID, requester.Boot) {
		return nil, ErrRemoved
	}
	if !c.deps.Log.Leads(ctx) {
		return nil, raftlog.ErrNoLeader
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return []byte(c.mu.refused[requester]), nil
}

// serveVotes reports whether a server is a Raft voter. Only the leader responds.
func (c *Control) serveVotes(ctx context.Context, _ string, req []byte) ([]byte, error) {
	var requester identity
	if err := state.Unmarshal(req, &requester); err != nil {
		return nil, err
	}
	if !c.deps.Log.Leads(ctx) {
		return nil, raftlog.ErrNoLeader
	}
	votes, err := c.hasVote(requester.ServerID)
	if err != nil {
		return nil, err
	}
	if votes {
		return []byte{1}, nil
	}
	return []byte{0}, nil
}

// voterList has the voters in a node's Raft configuration, and the last index of its log.
type voterList struct {
	Last   uint64         `msgpack:"Last"`
	Voters []state.Member `msgpack:"Voters"`
}

func (c *Control) serveVoters(context.Context, string, []byte) ([]byte, error) {
	list := voterList{c.deps.Log.LastIndex(), c.voters()}
	c.identify(list.Voters)
	return msgpack.Marshal(&list)
}
