// Package zmq is the production transport for engine sockets. It reads engines' event streams (SUB) and
// replays (DEALER) with its own ZMTP 3.0 implementation, and runs mock engines' PUB and ROUTER on libzmq.
// A process without publishers starts no libzmq thread.
//
// It moves frames and connection events. It does not interpret frames, check sequences or request
// replays by itself.
//
// # A loop
//
// A loop is one goroutine with one edge-triggered epoll set, which holds one descriptor per
// connection and an eventfd for Post. It waits in the runtime's poller, because a blocking system
// call would keep a processor and the runtime's monitor busy.
//
// A turn runs posts, due timers and one poll, and then serves the ready connections in order: at
// most 4 reads of 64 KiB each, and 5 ms in all. A connection with more input goes to the end of
// the queue. Replays have a separate, low-priority queue that is served last. A busy loop sleeps between
// turns to batch its input (wait.go), and makes the first reads of several connections together (group.go).
//
// A message passes through poll, drainReady, conn.drain, conn.consume and framing.Decoder to the handler.
//
// Frames alias the loop's read buffer and are valid only until the handler returns. Only a
// message that spans two reads is copied.
//
// # Backpressure
//
// When the loop stays behind, it moves input from the kernel to a backlog per connection.
// Config.ReceiveBytes bounds all backlogs together. Beyond that the loop stops reading, TCP
// stops the publisher, and the publisher drops messages at its own high-water mark.
//
// A handler can also pause its connection, and ping the publisher to learn of a backlog there (flow.go).
// Subscriptions keep their TCP windows small, so that a pause soon saves bandwidth (window.go).
//
// # Connections
//
// Events are ordered: OnConnect, the messages of that connection, OnDisconnect. A peer that
// violates the protocol or the size limit is disconnected. A connecting socket retries with
// back-off from 100 ms to 5 s, and resolves its host name off the loop before each attempt.
//
// Each connection sends a PING every 5 s, unless the peer has sent one in that time, or every 15 s
// while messages arrive. It is closed after 15 to 20 s without input. Time during which the loop is
// stalled, or has unprocessed input from the peer, does not count.
// TCP keepalive ends a subscription's connection sooner, within 7 s,
// if the peer's host is unreachable. A peer that announces ZMTP 3.0 gets no PING until it sends one,
// so only TCP keepalive covers it.
//
// # Locking
//
// Sockets, connections and timers belong to the goroutine of their loop and need no lock. Other
// goroutines reach a loop through Post, whose queue loop.mu guards, and through atomic counters.
// publisher.mu guards a publisher's command queue and is acquired before loop.mu. Network.mu guards the
// libzmq context and the publisher loops. No handler runs under any of these locks.
package zmq
