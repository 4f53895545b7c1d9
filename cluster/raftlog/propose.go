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

// Propose implements local.Log. A follower forwards the command to the leader. Propose returns once this
// server has applied the entry, so the caller can read its own write.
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

// forward sends a command to the leader of term. It returns ErrUnknownOutcome as soon as another term has a
// leader, because the old leader has usually died and will not respond.
func (l *Log) forward(ctx context.Context, term uint64, leader raft.ServerID, raw []byte) (state.Result, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		for {
			changed := l.NextLeader()
			if _, led := l.Leader(); led && l.raft.CurrentTerm() != term {
				cancel(errReplaced)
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

// errReplaced means that the leader changed while a forwarded command was pending.
var errReplaced = errors.New("another leader was elected meanwhile")

// Serve proposes an encoded command on the leader. It handles both local and forwarded commands. On any other
// server it returns ErrNoLeader.
func (l *Log) Serve(ctx context.Context, raw []byte) (state.Result, error) {
	if _, err := state.DecodeCommand(raw); err != nil {
		return state.Result{}, err // keep an undecodable entry out of every node's log
	}
	if err := l.ensureCaughtUp(ctx); err != nil {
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
	if err := ctx.Err(); err != nil || timeout <= 0 { // Raft treats 0 as no timeout
		return state.Result{}, cmp.Or(err, context.DeadlineExceeded)
	}
	f, err := await(ctx, &l.futures, func() raft.ApplyFuture { return l.raft.Apply(raw, timeout) })
	switch {
	case err == nil:
		l.AnnounceCommit()
		return f.Response().(state.Result), nil
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return state.Result{}, ErrNoLeader
	default: // leadership was lost, the request timed out, or the entry could not be stored
		return state.Result{}, fmt.Errorf("%w: %w", ErrUnknownOutcome, err)
	}
}

// announceDelay is how long AnnounceCommit waits, so that one barrier covers several commands.
const announceDelay = 2 * time.Millisecond

// AnnounceCommit schedules a barrier so that followers learn the new commit index promptly. Raft sends that
// index with the next entry, or only after CommitTimeout if there is none.
func (l *Log) AnnounceCommit() {
	if l.announcing.Swap(true) {
		return
	}
	time.AfterFunc(announceDelay, func() {
		l.announcing.Store(false)
		l.appending.Add(1)
		defer l.appending.Add(-1)
		if l.held.Load() {
			return
		}
		ctx, cancel := context.WithTimeout(context.Background(), l.cfg.Heartbeat)
		defer cancel()
		_, _ = await(ctx, &l.futures, func() raft.Future { return l.raft.Barrier(l.cfg.ApplyTimeout) })
	})
}

// Lead is like Propose, but returns ErrNoLeader on a follower instead of forwarding the command. It is for
// decisions that only the leader may make.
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

// ensureCaughtUp waits until this leader's state machine has applied everything committed before its term.
// That takes one barrier per term. On other servers it returns ErrNoLeader.
func (l *Log) ensureCaughtUp(ctx context.Context) error {
	if l.raft.State() != raft.Leader || l.DiskStalled() { // Raft could not even step down
		return ErrNoLeader
	}
	term := l.raft.CurrentTerm()
	var done uint64
	select {
	case done = <-l.barrierTerm:
	case <-ctx.Done():
		return fmt.Errorf("%w: %w", ErrNoLeader, ctx.Err())
	}
	defer func() { l.barrierTerm <- done }()
	if done == term {
		return nil
	}
	if _, err := await(ctx, &l.futures, func() raft.Future { return l.raft.Barrier(l.cfg.ApplyTimeout) }); err != nil {
		return fmt.Errorf("%w: %w", ErrNoLeader, err)
	}
	done = term
	return nil
}

// WaitApplied blocks until the local state includes all commands up to a log index. Neither index alone shows
// that: Raft's applied index counts entries that are only queued for the state machine, and the view's index
// does not advance for entries other than commands.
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

// commandsIn reports whether the log has a command in [from, to]. Compacted entries do not count, because the
// state already includes them. An unreadable entry counts as a command.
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

// lastCommand returns the index of the last command at or before index, or of the first unreadable entry
// on the way back. A follower that waits for the result need not learn that a later barrier is committed.
func (l *Log) lastCommand(index uint64) uint64 {
	for ; index > 0; index-- {
		var e raft.Log
		if err := l.entries.GetLog(index, &e); err != nil || e.Type == raft.LogCommand {
			break
		}
	}
	return index
}

// pause waits for a state change, or for 20 ms. The timeout is needed because barriers and configuration
// changes do not signal changed.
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
