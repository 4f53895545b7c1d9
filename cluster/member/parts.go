package member

import (
	"context"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/local"
	"github.com/kvcluster/kvcluster/cluster/replication/receive"
	"github.com/kvcluster/kvcluster/cluster/replication/send"
	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/cluster/snapshot"
	"github.com/kvcluster/kvcluster/indexer/budget"
	"github.com/kvcluster/kvcluster/transport/link"
)

// Node returns the component that runs ingest.
func (m *Member) Node() *local.Node { return m.node }

// Search returns the component that serves reads.
func (m *Member) Search() *search.Search { return m.search }

// Control returns the component that manages membership and leadership.
func (m *Member) Control() *control.Control { return m.control }

// Owner returns the component that holds this node's replicas.
func (m *Member) Owner() *receive.Owner { return m.owner }

// Fanout returns the component that sends frames to the owners.
func (m *Member) Fanout() *send.Fanout { return m.fanout }

// Links returns the statistics of the link to each peer.
func (m *Member) Links() map[string]link.PeerStats { return m.hub.PeerStats() }

// Alive reports whether a member is alive in gossip, or is under pressure and still sends over the links.
func (m *Member) Alive(name string) bool { return m.peers.Alive(name) }

// Handle registers the handler for an RPC method.
func (m *Member) Handle(method string, fn link.CallHandler) { m.hub.Handle(method, fn) }

// Call makes an RPC to another node.
func (m *Member) Call(ctx context.Context, peer, method string, req []byte) ([]byte, error) {
	return m.hub.Call(ctx, peer, method, req)
}

// NotifyOne sends a request to another member. It does not wait, and ignores the response.
func (m *Member) NotifyOne(name, method string, req []byte) { m.peers.Notify(name, method, req) }

// Notify sends a request to every other live member. It does not wait, and ignores the responses.
func (m *Member) Notify(method string, req []byte) {
	for _, peer := range m.peers.Others() {
		if m.peers.Available(peer.Name) {
			m.peers.Notify(peer.Name, method, req)
		}
	}
}

// LogLag returns the number of log entries that this node knows of but has not applied.
func (m *Member) LogLag() uint64 { return m.raft.Lag() }

// Snapshot writes this node's replicas to its data directory, while reads and writes continue. It fails
// with ErrNoDir, ErrSaving or a disk error.
func (m *Member) Snapshot(ctx context.Context) (snapshot.Result, error) { return m.snapshots.Save(ctx) }

// SnapshotFailure returns the error of the latest index snapshot, or nil.
func (m *Member) SnapshotFailure() error { return m.snapshots.Failure() }

// DamagedSnapshot returns the path of an index snapshot that this process could not use, or "".
func (m *Member) DamagedSnapshot() string { return m.snapshots.Damaged() }

// Congested reports whether this node's network has recently delivered events or frames late.
func (m *Member) Congested() bool { return m.pressureState.Congested() }

// AppendBacklogs appends the current backlogs of this node and of the other members, as far as they can affect a score.
func (m *Member) AppendBacklogs(dst []local.Backlog) []local.Backlog {
	return m.pressure.AppendBacklogs(dst)
}

// Delays reports whether a backlog of streams can include the events of one of the workers.
func (m *Member) Delays(b local.Backlog, workers []string) bool {
	return m.pressure.Delays(b, workers)
}

// SetUtilization sets the function that returns how busy this node's NIC or CPU is, from 0 to 1. The leader
// quarantines no member whose load the others could not take. The function must not block.
func (m *Member) SetUtilization(measure func() float64) { m.utilization.Store(&measure) }

// SetLoad sets the function that describes this node's load in its reports, in any encoding. It must not block.
func (m *Member) SetLoad(describe func() []byte) { m.load.Store(&describe) }

// Report asks a member for its memory and the result of its SetLoad function.
func (m *Member) Report(ctx context.Context, name string) (_ Memory, load []byte, _ error) {
	r, err := m.reporter.Fetch(ctx, name)
	return r.Memory, r.Load, err
}

// Memory is a node's use of its memory budget.
type Memory = budget.Usage

// measurement is a function that the caller may supply at any time.
type measurement[T any] struct{ atomic.Pointer[func() T] }

// read returns the function's result, or zero if there is no function yet.
func (m *measurement[T]) read() (result T) {
	if measure := m.Load(); measure != nil {
		result = (*measure)()
	}
	return result
}
