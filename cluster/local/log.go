package local

import (
	"context"
	"crypto/rand"
	"fmt"
	"sync"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// Log commits commands to the replicated state and publishes the resulting views.
type Log interface {
	// Propose commits a command and returns its result once this node has applied it. After an error,
	// the command may or may not have been applied. It is safe to propose it again with the same ID.
	Propose(ctx context.Context, c state.Command) (state.Result, error)
	// Subscribe calls fn with the current view and then with every new one, in log order and one at a
	// time. fn must not propose synchronously.
	Subscribe(fn func(*state.View))
}

// SoloLog is the in-memory Log of a standalone node. It stores nothing on disk, so a restarted node
// recovers blocks from the engines' replays. It is safe for concurrent use.
type SoloLog struct {
	mu struct {
		sync.Mutex
		state *state.State
		index uint64              // index of the last entry
		fns   []func(*state.View) // subscribers; called with mu held
	}
}

// NewSoloLog bootstraps a cluster with one member, which owns every partition.
func NewSoloLog(member state.Member, partitions uint32) (*SoloLog, error) {
	l := &SoloLog{}
	l.mu.state = state.New()
	moves := make([]state.Move, partitions)
	for p := range moves {
		moves[p] = state.Move{Partition: uint32(p), To: member.Name}
	}
	for _, c := range []state.Command{
		{Bootstrap: &state.BootstrapConfig{ClusterID: rand.Text(), Partitions: partitions, Replicas: 1}, Protocol: state.LatestProtocol},
		{Introduce: &member},
		{Begin: &state.Begin{Moves: moves}},
	} {
		r, err := l.Propose(context.Background(), c)
		if err == nil {
			err = r.Err()
		}
		if err != nil {
			return nil, fmt.Errorf("bootstrap a cluster of one: %w", err)
		}
	}
	return l, nil
}

// Propose implements Log.
func (l *SoloLog) Propose(ctx context.Context, c state.Command) (state.Result, error) {
	if err := ctx.Err(); err != nil {
		return state.Result{}, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.index++
	r := l.mu.state.Apply(l.mu.index, c)
	if r.Code == state.OK {
		for _, fn := range l.mu.fns {
			fn(l.mu.state.SharedView())
		}
	}
	return r, nil
}

// Subscribe implements Log.
func (l *SoloLog) Subscribe(fn func(*state.View)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.fns = append(l.mu.fns, fn)
	fn(l.mu.state.SharedView())
}

// newCommandID returns the random id that makes a command idempotent.
func newCommandID() (id [16]byte) {
	_, _ = rand.Read(id[:]) // crypto/rand.Read never fails (it aborts the process)
	return id
}
