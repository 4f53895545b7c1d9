package member

import (
	"context"

	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/local"
	"github.com/kvcluster/kvcluster/cluster/member/internal/snapshots"
	"github.com/kvcluster/kvcluster/cluster/replication/receive"
	"github.com/kvcluster/kvcluster/cluster/replication/send"
	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/cluster/snapshot"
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

// Errors of Snapshot.
var (
	// ErrNoDir means that the node has no data directory.
	ErrNoDir = snapshots.ErrNoDirectory
	// ErrSaving means that another snapshot is being written.
	ErrSaving = snapshots.ErrSaving
)

// Snapshot writes this node's replicas to its data directory, while reads and writes continue. It fails
// with ErrNoDir, ErrSaving or a disk error.
func (m *Member) Snapshot(ctx context.Context) (snapshot.Result, error) { return m.snapshots.Save(ctx) }

// SnapshotFailure returns the error of the latest index snapshot, or nil.
func (m *Member) SnapshotFailure() error { return m.snapshots.Failure() }

// DamagedSnapshot returns the path of an index snapshot that this process could not use, or "".
func (m *Member) DamagedSnapshot() string { return m.snapshots.Damaged() }
