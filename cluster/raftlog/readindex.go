package raftlog

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/internal/watch"
)

// proofBatchDelay is how long a leadership proof waits so that more ReadIndex calls can share it. All nodes
// request a read index periodically, at the same time if their clocks agree, and each proof costs a heartbeat
// to every voter.
const proofBatchDelay = 10 * time.Millisecond

// proofs holds the next proof. All ReadIndex calls that arrive before it starts share it.
type proofs struct {
	mu struct {
		sync.Mutex
		next *proof // nil = none is scheduled
	}
}

// proof is one confirmation by a quorum that this server is the leader.
type proof struct {
	done  chan struct{} // closed after prove has set index and err, which are then immutable
	index uint64        // the read index
	err   error
}

// ReadIndex returns a log index such that a state that has applied it is no older than this call (rule Q3).
// On any server but the leader it returns ErrNoLeader.
func (l *Log) ReadIndex(ctx context.Context) (uint64, error) {
	if l.raft.State() != raft.Leader {
		return 0, ErrNoLeader
	}
	p := l.nextProof()
	select {
	case <-p.done:
		return p.index, p.err
	case <-ctx.Done():
		return 0, fmt.Errorf("%w: %w", ErrNoLeader, ctx.Err())
	}
}

// nextProof returns a proof that has not started, and schedules one if necessary.
func (l *Log) nextProof() *proof {
	ps := &l.proofs
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if p := ps.mu.next; p != nil {
		return p
	}
	p := &proof{done: make(chan struct{})}
	ps.mu.next = p
	time.AfterFunc(proofBatchDelay, func() { l.prove(p) })
	return p
}

func (l *Log) prove(p *proof) {
	ps := &l.proofs
	ps.mu.Lock()
	ps.mu.next = nil
	ps.mu.Unlock()
	defer close(p.done)
	ctx, cancel := context.WithTimeout(context.Background(), l.cfg.Heartbeat)
	defer cancel()
	sent, term := l.acks.sent.Load(), l.raft.CurrentTerm()
	if p.err = l.ensureCaughtUp(ctx); p.err != nil {
		return
	}
	p.index = l.lastCommand(l.raft.CommitIndex())
	if err := l.confirmTerm(ctx, term, sent); err != nil {
		p.err = fmt.Errorf("%w: %w", ErrNoLeader, err)
	}
}

// confirmTerm waits until a quorum has accepted this server's term in response to a later request than sent.
func (l *Log) confirmTerm(ctx context.Context, term, sent uint64) error {
	defer l.beats.hurry()()
	if _, err := await(ctx, &l.futures, l.raft.VerifyLeader); err != nil { // also makes Raft send heartbeats now
		return err
	}
	for {
		changed := l.acks.changed.Next()
		servers, err := l.Servers()
		switch {
		case err != nil:
			return err
		case l.raft.State() != raft.Leader || l.raft.CurrentTerm() != term:
			return raft.ErrLeadershipLost
		case l.acks.quorumAfter(sent, term, servers, raft.ServerID(l.cfg.ServerID)):
			return nil
		}
		if err := l.pause(ctx, changed); err != nil {
			return err
		}
	}
}

// acks records which servers have accepted this leader's term, and in response to which request. It is safe for
// concurrent use.
//
// Raft's VerifyLeader is no proof on its own. In v1.8.0 it counts non-voters, and responses to requests that were
// sent before the call. Behind a slow network, such a response can be older than the next leader's first commit.
type acks struct {
	sent    atomic.Uint64 // number of the latest AppendEntries request
	changed watch.Watch
	mu      struct {
		sync.Mutex
		latest map[raft.ServerID]ack
	}
}

// ack says that a server was in a term when it received a request.
type ack struct{ term, request uint64 }

func (a *acks) record(id raft.ServerID, got ack) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.latest == nil {
		a.mu.latest = map[raft.ServerID]ack{}
	}
	if old := a.mu.latest[id]; got.term > old.term || got.term == old.term && got.request > old.request {
		a.mu.latest[id] = got
		a.changed.Notify()
	}
}

func (a *acks) forget(removed func(raft.ServerID) bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.mu.latest, func(id raft.ServerID, _ ack) bool { return removed(id) })
}

// quorumAfter reports whether a quorum of voters has accepted term in response to a later request than the given one.
func (a *acks) quorumAfter(request, term uint64, servers []Server, self raft.ServerID) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	voters, accepted := 0, 0
	for _, s := range servers {
		if !s.Voter {
			continue
		}
		voters++
		if got := a.mu.latest[s.ID]; s.ID == self || got.term == term && got.request > request {
			accepted++
		}
	}
	return 2*accepted > voters
}
