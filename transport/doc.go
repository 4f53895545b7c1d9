// Package transport defines the interfaces for moving bytes: the sockets that engines publish on, and the mesh
// between nodes. It also holds the timers and the pacing that their implementations share. It has no knowledge of
// the index or of placement. Its subpackages are:
//
//	transport/zmq             engine sockets: thousands of connections on a few loops
//	transport/zmtp            the mesh between nodes, using ZeroMQ's wire protocol
//	transport/link            reliable sessions and RPCs on top of a mesh
//	transport/dynamo          the event and request planes of NVIDIA Dynamo
//	transport/rawconn         TCP connections with cheaper system calls
//	transport/transporttest   the contract tests, and an in-memory fake that works with virtual time
//
// An engine's message arrives on a socket of a Loop, which passes it to the socket's SubscribeHandler. A
// message between nodes goes from Mesh.Send to the receiver's MeshConfig.Handler.
//
// A Loop is one goroutine. All state of a stream (socket, replay, timers, decoder, translator) belongs to one
// loop and needs no lock. A Mesh is safe for concurrent use.
package transport
