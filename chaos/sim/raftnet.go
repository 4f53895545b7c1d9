package sim

import (
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// raftTimeout bounds one Raft RPC. InstallSnapshot gets ten times as long.
const raftTimeout = 500 * time.Millisecond

var errUnreachable = errors.New("not reachable")

// raftNet connects the Raft transports. An address is a node name. As on raftlog.Wire, a message is
// delivered only to the intended server ID.
type raftNet struct {
	net   *network
	began time.Time
	mu    struct {
		sync.Mutex
		at   map[raft.ServerAddress]*raftTransport // the latest process of each node
		term uint64                                // the highest term of any vote request
		// elections describes the first vote request of each term, because a failed schedule seldom repeats exactly.
		elections []string

		slowQuorum bool
		excused    uint64 // terms that began while slowQuorum was set
		slowSince  time.Time
		slowFor    time.Duration // for how long it was set, up to slowSince
	}
}

func newRaftNet(net *network) *raftNet {
	r := &raftNet{net: net, began: time.Now()}
	r.mu.at = map[raft.ServerAddress]*raftTransport{}
	return r
}

// raftTransport implements raft.Transport for one process. Unlike in raft.InmemTransport, the request and
// the response are delayed or dropped independently. Its fields are immutable or atomic.
type raftTransport struct {
	all      *raftNet
	name     string
	id       raft.ServerID
	consumer chan raft.RPC
	closed   chan struct{}
	once     sync.Once

	sentCommit atomic.Uint64 // the latest commit index that it has sent as a leader
}

var (
	_ raft.Transport   = (*raftTransport)(nil)
	_ raft.WithPreVote = (*raftTransport)(nil)
	_ raft.WithClose   = (*raftTransport)(nil)
)

// listen returns the transport of a new process, which replaces the node's previous one.
func (r *raftNet) listen(name, serverID string) *raftTransport {
	t := &raftTransport{all: r, name: name, id: raft.ServerID(serverID), consumer: make(chan raft.RPC, 64), closed: make(chan struct{})}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.at[raft.ServerAddress(name)] = t
	return t
}

// noteCandidacy records the term of a vote request.
func (r *raftNet) noteCandidacy(candidate string, request *raft.RequestVoteRequest) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if request.Term <= r.mu.term {
		return
	}
	election := fmt.Sprintf("term %d by %s at %v", request.Term, candidate, time.Since(r.began).Round(time.Millisecond))
	if request.LeadershipTransfer {
		election += ", a transfer"
	}
	if r.mu.slowQuorum {
		r.mu.excused += request.Term - r.mu.term
		election += ", with a slow quorum"
	}
	r.mu.term = request.Term
	r.mu.elections = append(r.mu.elections, election)
}

// setSlowQuorum says whether every quorum includes a slow node. Raft's timeouts then cause elections, which tooManyTerms
// excuses up to a rate.
func (r *raftNet) setSlowQuorum(slow bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.slowQuorum {
		r.mu.slowFor += time.Since(r.mu.slowSince)
	}
	r.mu.slowQuorum, r.mu.slowSince = slow, time.Now()
}

// Close implements raft.WithClose.
func (t *raftTransport) Close() error {
	t.once.Do(func() { close(t.closed) })
	t.all.mu.Lock()
	defer t.all.mu.Unlock()
	if t.all.mu.at[raft.ServerAddress(t.name)] == t {
		delete(t.all.mu.at, raft.ServerAddress(t.name))
	}
	return nil
}

// travel waits for the delay of one message, or until the deadline if the message is dropped.
func (t *raftTransport) travel(from, to string, deadline <-chan time.Time) error {
	d, ok := t.all.net.raftDelay(from, to)
	var arrived <-chan time.Time
	if ok {
		timer := time.NewTimer(d)
		defer timer.Stop()
		arrived = timer.C
	}
	select {
	case <-arrived:
		return nil
	case <-deadline:
		return fmt.Errorf("raft from %s to %s: %w", from, to, errUnreachable)
	case <-t.closed:
		return raft.ErrTransportShutdown
	}
}

// call sends an RPC and waits for its response.
func call[T any](t *raftTransport, id raft.ServerID, to raft.ServerAddress, command any, data io.Reader, timeout time.Duration, out *T) error {
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	if err := t.travel(t.name, string(to), timer.C); err != nil {
		return err
	}
	t.all.mu.Lock()
	peer := t.all.mu.at[to]
	t.all.mu.Unlock()
	if peer == nil || peer.id != id {
		return fmt.Errorf("raft from %s to %s: %w", t.name, to, errUnreachable)
	}
	reply := make(chan raft.RPCResponse, 1)
	late := fmt.Errorf("raft from %s to %s: no answer", t.name, to)
	select {
	case peer.consumer <- raft.RPC{Command: command, Reader: data, RespChan: reply}:
	case <-peer.closed:
		return late
	case <-t.closed:
		return raft.ErrTransportShutdown
	case <-timer.C:
		return late
	}
	select {
	case r := <-reply:
		if err := t.travel(string(to), t.name, timer.C); err != nil {
			return err
		}
		if r.Error != nil {
			return r.Error
		}
		*out = *r.Response.(*T)
		return nil
	case <-peer.closed:
		return late
	case <-t.closed:
		return raft.ErrTransportShutdown
	case <-timer.C:
		return late
	}
}

// Consumer implements raft.Transport.
func (t *raftTransport) Consumer() <-chan raft.RPC { return t.consumer }

// LocalAddr implements raft.Transport.
func (t *raftTransport) LocalAddr() raft.ServerAddress { return raft.ServerAddress(t.name) }

// AppendEntriesPipeline implements raft.Transport. Without pipelining, Raft sends one request at a time.
func (t *raftTransport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// AppendEntries implements raft.Transport.
func (t *raftTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, a *raft.AppendEntriesRequest, r *raft.AppendEntriesResponse) error {
	if a.LeaderCommitIndex > 0 { // a heartbeat has none
		t.sentCommit.Store(a.LeaderCommitIndex)
	}
	return call(t, id, to, a, nil, raftTimeout, r)
}

// RequestVote implements raft.Transport.
func (t *raftTransport) RequestVote(id raft.ServerID, to raft.ServerAddress, a *raft.RequestVoteRequest, r *raft.RequestVoteResponse) error {
	t.all.noteCandidacy(t.name, a)
	return call(t, id, to, a, nil, raftTimeout, r)
}

// RequestPreVote implements raft.WithPreVote.
func (t *raftTransport) RequestPreVote(id raft.ServerID, to raft.ServerAddress, a *raft.RequestPreVoteRequest, r *raft.RequestPreVoteResponse) error {
	return call(t, id, to, a, nil, raftTimeout, r)
}

// InstallSnapshot implements raft.Transport.
func (t *raftTransport) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, a *raft.InstallSnapshotRequest, r *raft.InstallSnapshotResponse, data io.Reader) error {
	return call(t, id, to, a, data, 10*raftTimeout, r)
}

// TimeoutNow implements raft.Transport.
func (t *raftTransport) TimeoutNow(id raft.ServerID, to raft.ServerAddress, a *raft.TimeoutNowRequest, r *raft.TimeoutNowResponse) error {
	return call(t, id, to, a, nil, raftTimeout, r)
}

// EncodePeer implements raft.Transport.
func (t *raftTransport) EncodePeer(_ raft.ServerID, a raft.ServerAddress) []byte { return []byte(a) }

// DecodePeer implements raft.Transport.
func (t *raftTransport) DecodePeer(b []byte) raft.ServerAddress { return raft.ServerAddress(b) }

// SetHeartbeatHandler implements raft.Transport. There is no fast path for heartbeats.
func (t *raftTransport) SetHeartbeatHandler(func(raft.RPC)) {}
