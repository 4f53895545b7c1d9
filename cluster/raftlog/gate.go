package raftlog

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/internal/watch"
	"github.com/kvcluster/kvcluster/transport"
)

// replicationGate holds back entries for an unreachable server until a heartbeat reaches it.
//
// Raft backs off after each failed AppendEntries, for up to ten seconds, and a server that returns gets no
// entries until the delay ends. Heartbeats are sent separately and are retried at least every half heartbeat
// timeout. After a failure, the gate blocks the next request until a heartbeat succeeds, so Raft counts only one
// failure per maxGateWait and its backoff stays short.
type replicationGate struct {
	raft    atomic.Pointer[raft.Raft] // nil until Open has created it
	stalled func() bool               // see Log.DiskStalled; immutable
	beats   beats
	stood   atomic.Pointer[time.Time] // when this server last asked for a vote, or nil
	mu      struct {
		sync.Mutex
		unreachable map[raft.ServerID]bool // set when a request other than a heartbeat fails; cleared by any success
	}
}

// gatedTransport wraps the transport that Raft uses. It applies the replicationGate, suppresses the vote
// requests of an abstaining server, records acks, and disables pipelining. Its fields are immutable.
type gatedTransport struct {
	Transport
	*replicationGate
	abstains func() bool // see candidacy
	acks     *acks
}

// AppendEntries implements raft.Transport.
func (t gatedTransport) AppendEntries(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if t.stalled() {
		return errDiskStalled
	}
	beat := isHeartbeat(args)
	if beat {
		t.beats.await(id)
	} else {
		t.waitReachable(id, args.Term)
	}
	request := t.acks.sent.Add(1)
	err := t.Transport.AppendEntries(id, target, args, resp)
	t.record(id, beat, err)
	if err == nil && resp.Success {
		t.acks.record(id, ack{args.Term, request})
	}
	return err
}

func newReplicationGate() *replicationGate {
	p := &replicationGate{stalled: func() bool { return false }}
	p.mu.unreachable = map[raft.ServerID]bool{}
	return p
}

const (
	// gatePollInterval is how often a blocked request checks whether its server is reachable.
	gatePollInterval = 50 * time.Millisecond
	// maxGateWait bounds the wait, in case heartbeats fail while entries would succeed.
	maxGateWait = time.Minute
)

// waitReachable blocks until server id is reachable, this server stops being the leader of term, or maxGateWait
// has passed.
func (p *replicationGate) waitReachable(id raft.ServerID, term uint64) {
	for end := time.Now().Add(maxGateWait); p.isUnreachable(id) && time.Now().Before(end); time.Sleep(gatePollInterval) {
		if r := p.raft.Load(); r != nil && (r.State() != raft.Leader || r.CurrentTerm() != term) {
			return
		}
	}
}

func (p *replicationGate) isUnreachable(id raft.ServerID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.unreachable[id]
}

// record updates a server's reachability from the outcome of an AppendEntries.
func (p *replicationGate) record(id raft.ServerID, heartbeat bool, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case err == nil:
		delete(p.mu.unreachable, id)
	case !heartbeat:
		p.mu.unreachable[id] = true
	}
}

// forget drops the records of the servers that have left Raft's configuration.
func (p *replicationGate) forget(removed func(raft.ServerID) bool) {
	p.beats.forget(removed)
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.mu.unreachable, func(id raft.ServerID, _ bool) bool { return removed(id) })
}

// isHeartbeat recognizes a heartbeat as Raft's own transport does: it has no entries or log positions.
func isHeartbeat(r *raft.AppendEntriesRequest) bool {
	return len(r.Entries) == 0 && r.PrevLogEntry == 0 && r.PrevLogTerm == 0 && r.LeaderCommitIndex == 0
}

// AppendEntriesPipeline refuses pipelining, so the leader sends one batch of entries at a time.
//
// In raft v1.8.0 a rejected request ends the pipeline's decoding goroutine, and the sender can then block
// forever. That follower gets no more entries from this leader, and Shutdown never returns.
func (gatedTransport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// beats aligns heartbeats with the nodes' other periodic work. Raft sends each at a random time, which wakes the
// leader and a follower for it alone. The zero value delays none.
type beats struct {
	every   time.Duration // the longest interval that Raft itself chooses; immutable
	urgent  atomic.Int32  // proofs that wait for heartbeats
	hurried watch.Watch

	mu   sync.Mutex
	sent map[raft.ServerID]time.Time // of the latest heartbeat; guarded by mu
}

// await delays a heartbeat, unless that would notably lengthen the longest interval.
func (b *beats) await(id raft.ServerID) {
	defer b.noteSent(id)
	hurried := b.hurried.Next()
	b.mu.Lock()
	last, known := b.sent[id]
	b.mu.Unlock()
	if !known || b.every == 0 || b.urgent.Load() > 0 {
		return
	}
	if wait := transport.UntilTogether(time.Now(), b.every); time.Since(last)+wait <= b.every+b.every/10 {
		select {
		case <-time.After(wait):
		case <-hurried:
		}
	}
}

func (b *beats) noteSent(id raft.ServerID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.sent == nil {
		b.sent = map[raft.ServerID]time.Time{}
	}
	b.sent[id] = time.Now()
}

func (b *beats) forget(removed func(raft.ServerID) bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	maps.DeleteFunc(b.sent, func(id raft.ServerID, _ time.Time) bool { return removed(id) })
}

// hurry ends all delays until done is called.
func (b *beats) hurry() (done func()) {
	b.urgent.Add(1)
	b.hurried.Notify()
	return func() { b.urgent.Add(-1) }
}
