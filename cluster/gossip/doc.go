// Package gossip reports which nodes are alive and at which addresses. It wraps hashicorp/memberlist and adds
// node identities, fast detection of process exits, and join errors that an operator can act on.
//
// Its output is only a hint. Members, owners and ingest nodes are recorded in the Raft log, and a node that
// gossip considers dead keeps those roles until Raft commits a change. Gossip is used to discover nodes, to
// introduce them to the leader, to avoid sending requests to dead nodes, and to start the leader's grace
// periods. It carries no events and no application messages.
//
// # Names
//
// memberlist knows a node as ServerID@boot, so it treats every process as a separate node. A restart at another
// address is therefore visible immediately, without waiting for the old process to be declared dead. An "alive"
// or "dead" message about the old process cannot affect the new one, and a node with a wiped data directory is
// a new node. Peers reports one Peer per ServerID: the latest live process, or else the latest dead one.
//
// The operator's name for a node is only a field of Meta. This package detects duplicate names and reports a
// clear error; memberlist would let the two nodes alternate.
//
// # Failure detection
//
// A process exit is detected almost immediately, because the operating system refuses connections to its port
// (lifeline.go). A failed machine, a network partition or a paused process is detected by memberlist's probes,
// after the time that Detection returns.
//
// # Joining
//
// Join resolves the seeds, exchanges a greeting with each on the gossip port (greeting.go has the format), and
// only then lets memberlist exchange state. The greeting distinguishes a wrong key, another label, cluster or
// protocol, a duplicate name or server ID, and clock skew; memberlist would just close the connection. If a
// seed reports a conflicting node, the joiner greets that node too, so that a node that has just died does not
// block its name. Nodes of another cluster or protocol are also refused when a peer gossips about them.
//
// Foreign nodes, which have the same label but another cluster ID, are remembered for a while (ForeignNodes).
// A node without a cluster takes that of the addresses given to Join or as seeds, and accepts no node of a cluster
// until then. If it finds two, it joins neither.
// Survey greets nodes without joining them, for nodes that bootstrap a cluster together.
//
// Every Config.Rejoin, Run retries seeds and formerly live nodes that are not alive. memberlist forgets a dead
// node after 25 probe intervals, so the two sides of a longer network partition would otherwise never
// reconnect.
//
// # Locking and invariants
//
//   - Gossip.mu guards the lifecycle and this node's settings, and table.mu the known nodes. table.mu may be
//     taken under Gossip.mu or under memberlist's lock.
//   - memberlist's callbacks run under its lock. They use only the table and atomic counters, never call
//     memberlist, and never block.
//   - Peers and Watch never wait for the network or for memberlist's lock.
//   - A packed Meta is at most 512 bytes. This is checked first, because memberlist panics on a larger one.
//   - memberlist's messages are logged at warning level or below, and each kind at most once in ten seconds.
//
// The tests run this package on an in-memory network (memorynet_test.go), in a testing/synctest bubble.
package gossip
