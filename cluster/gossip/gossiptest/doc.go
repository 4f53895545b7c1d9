// Package gossiptest is an in-memory network for memberlist, with packet loss and delay, streams, network
// partitions and node failures. It blocks only on channels and timers, so it runs in a testing/synctest bubble.
// memberlist's own mock network does not, because its channels are unbuffered and nodes cannot leave it.
//
// Networks share no global state. Addresses are IP:port strings, as memberlist requires, and need not exist.
// A Transport holds its address until Shutdown or Kill. A restarted node can then take the address again.
// One mutex per Network guards all mutable state.
//
// # Simulated behavior
//
//   - Delayed packets may be reordered. A packet is dropped silently if its address has no transport, the
//     direction is blocked (Cut), SetLoss selects it, or the receiver has 256 packets queued.
//   - A dial to an unused address is refused immediately. A dial across a network partition or to a paused node
//     times out. A network partition breaks existing streams.
//   - A paused node keeps running, but neither sends nor receives anything.
//
// Unlike sockets, streams are unbuffered: a write blocks until the other end reads (net.Pipe).
package gossiptest
