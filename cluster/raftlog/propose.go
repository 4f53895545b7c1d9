package raftlog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// Propose implements cluster.Log. On a follower the command goes to the leader. It
// returns once this server has applied the entry, so that whoever proposed reads its
// own write.
func (l *Log) Propose(ctx context.Context, c state.Command) (state.Result, error) {
	raw, err := c.Encode()
	if err != nil {
		return state.Result{}, err
	}
	r, err := l.Serve(ctx, raw)
	if errors.Is(err, ErrNoLeader) {
		term := l.raft.CurrentTerm()
		leader, ok := l.Leader()
		if !ok || leader == raft.ServerID(l.cfg.ServerID) || l.fwd == nil {
			return state.Result{}, err
		}
		r, err = l.forward(ctx, term, leader, raw)
	}
	if err != nil {
		return state.Result{}, err
	}
	return r, l.WaitApplied(ctx, r.Index)
}

// forward has the leader of a term propose a command. It does not wait longer than until another term
// has a leader: the earlier one is dead most often, and no answer comes.
func (l *Log) forward(ctx context.Context, term uint64, leader raft.ServerID, raw []byte) (state.Result, error) {
	ctx, giveUp := context.WithCancelCause(ctx)
	defer giveUp(nil)
	go func() {
		for {
			changed := l.NextLeader()
			if _, led := l.Leader(); led && l.raft.CurrentTerm() != term {
				giveUp(errReplaced)
				return
			}
			select {
			case <-ctx.Done():
				return
			case <-changed:
			}
		}
	}()
	r, err := l.fwd.Forward(ctx, leader, raw)
	if err != nil && context.Cause(ctx) == errReplaced {
		err = fmt.Errorf("%w: %w", ErrUnknownOutcome, errReplaced)
	}
	return r, err
}

// errReplaced: who was asked does not lead any more.
var errReplaced = errors.New("another leader was elected meanwhile")

// Serve proposes an encoded command on the leader: it is what a forwarded command ends
// in. On any other server it fails with ErrNoLeader.
func (l *Log) Serve(ctx context.Context, raw []byte) (state.Result, error) {
	if _, err := state.DecodeCommand(raw); err != nil {
		return state.Result{}, err // it would be in the log of every node
	}
	if err := l.current(ctx); err != nil {
		return state.Result{}, err
	}
	l.appending.Add(1)
	defer l.appending.Add(-1)
	if l.held.Load() {
		return state.Result{}, ErrNoLeader
	}
	timeout := l.cfg.ApplyTimeout
	if d, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(d))
	}
	if err := ctx.Err(); err != nil || timeout <= 0 { // raft takes 0 for no limit
		return state.Result{}, cmp.Or(err, context.DeadlineExceeded)
	}
	f, err := await(ctx, &l.questions, func() raft.ApplyFuture { return l.raft.Apply(raw, timeout) })
	switch {
	case err == nil:
		l.spread()
		return f.Response().(state.Result), nil
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return state.Result{}, ErrNoLeader
	default: // leadership lost, not enqueued or not answered in time, or the entry could not be stored
		return state.Result{}, fmt.Errorf("%w: %w", ErrUnknownOutcome, err)
	}
}

// spreadGather is how long the word that commands are committed waits for further ones.
const spreadGather = 2 * time.Millisecond

// spread lets the followers know that what was proposed is committed. They hear of it with the
// next entry, and raft makes none for that: it tells them after CommitTimeout. A barrier is one.
func (l *Log) spread() {
	if l.spreading.Swap(true) {
		return
	}
	time.AfterFunc(spreadGather, func() {
		l.spreading.Store(false)
		l.appending.Add(1)
		defer l.appending.Add(-1)
		if l.held.Load() {
			return
		}
		ctx, cancel := context.WithTimeout(context.Background(), l.cfg.Heartbeat)
		defer cancel()
		_, _ = await(ctx, &l.questions, func() raft.Future { return l.raft.Barrier(l.cfg.ApplyTimeout) })
	})
}

// Lead proposes a command if this server leads, and never forwards it: for what only a
// leader may decide. Otherwise it is like Propose.
func (l *Log) Lead(ctx context.Context, c state.Command) (state.Result, error) {
	raw, err := c.Encode()
	if err != nil {
		return state.Result{}, err
	}
	r, err := l.Serve(ctx, raw)
	if err != nil {
		return state.Result{}, err
	}
	return r, l.WaitApplied(ctx, r.Index)
}

// current makes sure, once for each term, that this leader's state machine has applied
// everything committed before its term. On other servers it fails with ErrNoLeader.
func (l *Log) current(ctx context.Context) error {
	if l.raft.State() != raft.Leader {
		return ErrNoLeader
	}
	term := l.raft.CurrentTerm()
	var done uint64
	select {
	case done = <-l.lead:
	case <-ctx.Done():
		return fmt.Errorf("%w: %w", ErrNoLeader, ctx.Err())
	}
	defer func() { l.lead <- done }()
	if done == term {
		return nil
	}
	if _, err := await(ctx, &l.questions, func() raft.Future { return l.raft.Barrier(l.cfg.ApplyTimeout) }); err != nil {
		return fmt.Errorf("%w: %w", ErrNoLeader, err)
	}
	done = term
	return nil
}

// WaitApplied returns when the state of this server has all commands up to a log index.
// Raft's own count of applied entries only says that they are on their way to the state
// machine; entries that are no commands never get there.
func (l *Log) WaitApplied(ctx context.Context, index uint64) error {
	for {
		changed := l.applied.Next()
		if has := l.View().Index; has >= index || l.raft.AppliedIndex() >= index && !l.commandsIn(has+1, index) {
			return nil
		}
		if err := l.pause(ctx, changed); err != nil {
			return fmt.Errorf("wait for log index %d: %w", index, err)
		}
	}
}

// commandsIn reports whether the log has a command between two indices. Entries that are
// not stored any more are in a snapshot, and so in the state.
func (l *Log) commandsIn(from, to uint64) bool {
	for i := to; i >= from && i > 0; i-- {
		var e raft.Log
		if err := l.entries.GetLog(i, &e); err != nil {
			return !errors.Is(err, raft.ErrLogNotFound)
		}
		if e.Type == raft.LogCommand {
			return true
		}
	}
	return false
}

// lastCommand returns the last index up to one whose entry changes the state, so that nobody
// waits for a follower to hear that a barrier is committed.
func (l *Log) lastCommand(index uint64) uint64 {
	for ; index > 0; index-- {
		var e raft.Log
		if err := l.entries.GetLog(index, &e); err != nil || e.Type == raft.LogCommand {
			break
		}
	}
	return index
}

// pause waits for a change of the state, or a little: entries without effect on the
// state (barriers, configurations) wake nobody.
func (l *Log) pause(ctx context.Context, changed <-chan struct{}) error {
	t := time.NewTimer(20 * time.Millisecond)
	defer t.Stop()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-changed:
	case <-t.C:
	}
	return nil
}
