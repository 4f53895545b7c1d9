// Package raftlog is the replicated log: it runs the state machine of package state on hashicorp/raft.
// It knows nothing of gossip, placement or ingest. Callers propose commands and subscribe to views, and
// provide the stores and the transport.
//
// # Request path
//
// Log.Propose encodes a command. A follower sends it to the leader through the Forwarder, and the leader
// appends it in Log.Serve. Once Raft commits the entry, each server's fsm applies it and passes the new view to
// the subscribers. Propose returns when the local server has applied the entry.
//
// # Locking
//
// Log is safe for concurrent use and has no lock of its own. fsm.mu guards the state and is held while
// subscribers run, so a subscriber must not block or call Log.View. The other mutexes each guard one small
// struct and are never held during I/O.
//
// # Rules
//
//   - One node bootstraps a cluster (Log.Bootstrap), once, on an empty data directory. The leader adds all other
//     servers. A node with data never bootstraps.
//   - At most MaxVoters servers vote; the rest are non-voters. A new server is added as a non-voter and
//     promoted when it has caught up.
//   - Commands carry IDs and are idempotent, so a command with an unknown outcome may be proposed again.
//   - A leader accepts no proposal and serves no ReadIndex until a barrier of its term has been applied,
//     because its state machine may be behind until then.
//   - A ReadIndex needs a quorum's responses to requests that were sent after the call (acks).
//   - Followers learn of a commit with the next entry, or else after CommitTimeout. The leader therefore
//     appends a barrier after commands (AnnounceCommit).
//   - Entries for an unreachable server wait until a heartbeat succeeds (replicationGate). Otherwise Raft's
//     backoff would delay them by up to ten seconds after the server returns.
//   - Heartbeats wait briefly for the wall-clock times at which the nodes wake anyway (beats).
//   - A server that cannot append, or is unfit to lead, votes but does not stand for election (candidacy).
//   - A leader whose write does not return stops its heartbeats, so that another is elected (diskWatch).
//   - Raft futures are awaited through await, so that Close can let them resolve before it shuts Raft down.
//   - A server ID belongs to a data directory and never changes, but addresses may. Raft accepts entries and
//     votes from any peer, so a new server at a removed server's address could vote in its place. Together
//     with servers that missed the removal, it could elect a leader that lacks committed entries. Every
//     transport given to Open must therefore verify the cluster and server that a connection is meant for,
//     as Wire does.
package raftlog
