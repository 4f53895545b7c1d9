// Package zmtp passes messages between the nodes of a cluster: transport.Mesh in ZMTP 3.0, the wire
// protocol of ZeroMQ. A node listens as a ROUTER and connects to each peer as a DEALER, with its name
// as the identity of both; sockets of libzmq can stand at either end. It does without that library,
// over which a call cost four times as much: docs/decisions/0014-links-speak-zmtp-without-libzmq.md.
//
// It does not know what messages mean, resends nothing and makes no sessions (that is
// transport/link), and does not say who a peer is beyond the name that it gives itself.
// Of ZMTP it has what links need: no security mechanism, messages of one part, and commands behind
// the handshake are skipped, so there are no heartbeats. Engines have transport/zmq.
//
// # Connections
//
// Each node connects to every peer and sends on that connection only; it receives on those
// that others have made. So the two directions between two nodes share nothing, and a peer
// that takes nothing holds up nobody.
//
//	greeting  | 0xff | 8 x 0 | 0x7f | 3 | 0 | "NULL", padded to 20 | 32 x 0 |    once, by both
//	ready     | 4 | size: u8 | 5 | "READY" | Socket-Type | Identity |            once, by both
//	property  | size: u8 | name | size: u32 | value |                            numbers are big-endian
//	message   | 0 | size: u8 | bytes |   or   | 2 | size: u64 | bytes |
//
// # Threads
//
// A message wakes one goroutine, at its receiver. Send writes to the socket itself, without
// waiting; what the socket does not take goes by a goroutine that lives until the queue is
// empty. Both ends make their system calls without telling the runtime, which would wake its
// monitor for each message: they never block, and take a few microseconds.
//
// Queue collects messages for one write (transport.BatchingMesh). The bytes are those of separate
// writes, so the receiver needs no support for it.
//
// With Network.Security, ZMTP runs inside the secured connection. Send encrypts into memory
// and then writes in the same way (seal.go).
//
// # Addresses change hands
//
// A node may have the address that another one had, which is dead or has moved. So who connects
// sends nothing until the identity of the other side is that of the node it means.
//
// # A lost connection
//
// What was queued for it is dropped, since it would be stale when the next one stands, which
// is tried after retryMin and then up to retryMax. A connection from the peer ends that delay, so
// a restarted node is reached at once. A peer that is gone without a word is
// noticed after silent: by the system, which wakes no process for it.
package zmtp
