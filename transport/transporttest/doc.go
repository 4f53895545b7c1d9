// Package transporttest holds the contract of package transport as a test suite, and an in-memory fake. Only tests
// and the simulation import it.
//
// # The contract
//
// The production transports and the fake all run the suite (contract*.go), so ingest may rely on the behavior that
// it checks. Run tests engine sockets, and RunMesh tests meshes.
//
// The suite does not synchronize by sleeping. It waits for a condition with a deadline, and reports the last
// observed state on timeout. To show that a message does not arrive, a test sends a later one that must.
//
// # The fake
//
// Network stands in for transport/zmq and transport/zmtp within one process, without sockets. It waits only on
// channels and timers, so it also runs in a testing/synctest bubble, where a heartbeat timeout of 15 s takes no
// real time.
//
// Each Network is isolated from all others. An address is any text without whitespace and is used verbatim,
// so a test can use the endpoints of a real fleet. When an address that ends in "*" or ":0" is bound, a
// unique number replaces the wildcard.
//
// A published message passes through a link, which applies the faults of its address, into the inbox of a
// socket. The socket's loop then calls the handler.
//
// # Behavior shared with libzmq
//
//   - A publisher without subscribers discards its messages. Topics are byte prefixes.
//   - Each message is copied per receiver. Its frames are overwritten when the handler returns, which exposes
//     a handler that retains one.
//   - A receiver that falls behind silently loses the messages beyond the sum of both high-water marks. It
//     continues, in order, with the next message that fits.
//   - A lost connection is re-established after NetworkConfig.Reconnect if the address is bound. Messages in flight
//     are lost, unless the publisher closed gracefully. A frame above MaxMessage ends the connection.
//   - Replay requests wait until there is a peer.
//
// # Differences
//
// There are no wildcard hosts and no operating system limits. A replay is complete unless a fault is set,
// whereas libzmq's ROUTER drops replies beyond its high-water mark; see ReplayFault.HighWater.
//
// # Meshes
//
// A mesh delivers messages at once and in order by default. SetMeshFault, CutMesh and PauseMesh lose, delay,
// duplicate and reorder them. The first two apply to one direction between two node names. A message in
// flight reaches the mesh that is bound to its destination address when it arrives. One goroutine calls the
// handler, also with MeshConfig.Concurrent, so arrival times alone decide the order of the calls.
//
// # Bandwidth
//
// A Host has a network card, which its batches, replays and mesh messages share. A full card delays messages and
// loses none. Only a Host's subscriptions can be pinged and paused.
//
// # Locking
//
// Network.mu guards addresses, connections, publishers and messages in flight. loop.mu guards the posts and
// socket inboxes of one loop. The lock order is Network.mu, then loop.mu. The separate mutex in
// Network.meshes guards all mesh state. No handler is called and nothing blocks under these locks, but fault
// callbacks run under them.
package transporttest
