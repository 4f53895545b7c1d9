// Package zmtp passes messages between the nodes of a cluster. It implements transport.Mesh with ZMTP 3.0,
// the wire protocol of ZeroMQ. A node listens as a ROUTER and connects to each peer as a DEALER, with its
// name as the identity of both. It interoperates with libzmq sockets at either end, but does not use libzmq,
// with which an RPC cost four times as much (decision 14 in docs/design/decisions.md).
//
// The package does not interpret or resend messages and has no sessions; transport/link adds those. It
// identifies a peer only by the name in its handshake. It implements the subset of ZMTP that links need: the
// NULL mechanism and single-frame messages. Commands after the handshake are skipped, so there are no
// heartbeats. Engine sockets are in transport/zmq.
//
// # Connections
//
// Each node dials every peer and sends only on that connection. It receives only on accepted connections.
// The two directions between two nodes therefore share nothing, and a peer that stops reading does not
// delay other peers.
//
//	greeting  | 0xff | 8 x 0 | 0x7f | 3 | 0 | "NULL", padded to 20 | 32 x 0 |    once, by both
//	ready     | 4 | size: u8 | 5 | "READY" | Socket-Type | Identity |            once, by both
//	property  | size: u8 | name | size: u32 | value |                            numbers are big-endian
//	message   | 0 | size: u8 | bytes |   or   | 2 | size: u64 | bytes |
//
// # Path of a message
//
// Send writes to the socket on the caller's goroutine, without blocking. Bytes that the socket does not
// accept are queued, and a temporary goroutine writes them until the queue is empty. At the receiver, one
// goroutine per connection reads the message and calls the Handler. A message therefore normally wakes only
// that goroutine. Both ends use raw system calls, which never block and take a few microseconds. Ordinary
// calls would wake the runtime's monitor thread for each message.
//
// Queue collects messages for one write. The bytes are those of separate
// writes, so the receiver needs no support for it.
//
// With Network.Security, ZMTP runs inside the secured connection. Send encrypts into memory
// and then writes in the same way (seal.go).
//
// # Reused addresses
//
// A node may take over the address of another node that has died or moved. The dialing side therefore sends
// no message until the handshake has shown the expected node name.
//
// # Lost connections
//
// Messages queued for a lost connection are dropped, because they would be stale after a reconnection. The
// dialer retries with back-off from retryMin to retryMax. An incoming connection from the peer shortens
// that delay, so a restarted node is reached promptly. The kernel detects a peer that vanished without
// closing its connection after deadPeerTimeout, and its probes wake no process.
//
// # Locking
//
// Connections share no lock if MeshConfig.Concurrent is set, as it is for links. Otherwise mesh.handlerMu
// serializes the calls of the Handler, which may send. peer.mu guards the outgoing connection and queue of one
// peer. mesh.mu guards shutdown and changes of the peer map, which senders read atomically. The lock order is
// handlerMu, peer.mu, then mesh.mu or sealer.mu.
package zmtp
