// Package link provides reliable sessions and RPCs between nodes, on top of a transport.Mesh that may lose,
// delay, duplicate and reorder messages.
//
// A Hub manages one node's links to all of its peers. Each direction between two nodes has at most one session
// at a time. A session carries numbered frames, which are delivered exactly once and in order, resent if they
// are lost, and acknowledged once the application has applied them (rule L2). A frame here is an opaque
// payload. RPCs are independent of sessions.
//
// The package keeps nothing on disk. It neither discovers peers nor authenticates them: SetPeers lists them.
//
// # Sessions
//
//	sender a                                   receiver b
//	Open(boot of a, attempt, cluster) ------>  grants session number N
//	       <------------- Accept(session, attempt, stamp, window)
//	OnPeer(s, true)
//	Data(session, echo, last, first) ------->  activates the session: OnSession(s)
//	Data(..., first, frames) --------------->  OnFrame(s, first, ...), ...
//	                                           Hub.Ack(s, n)
//	OnAck(s, n) <------- Ack(session, stamp, applied, missing from-to)
//	Data(the missing frames) --------------->
//	Data(no frames, first = next) ---------->  heartbeat: reveals lost trailing frames
//	       <-------------- Over(session) or Unknown(session), if b does not know the session
//	OnPeer(s, false)
//
// A session is identified by the boot IDs of a and b, and by N. A boot ID identifies one process of a node.
// The invariants are:
//
//   - N increases within one process of b. b activates a session only on a Data message that carries it, and
//     only if it was granted after the active one. That message proves that a was alive after the grant.
//     Delayed messages therefore cannot revive an older session, and a session that has ended stays ended.
//   - Frame numbers start at 1 in each session. b delivers frame n only after frame n-1.
//   - Acknowledged at a <= applied at b <= delivered at b.
//   - a retains at most Retention bytes, and no frame for longer than RetentionAge. b buffers at most Window
//     bytes after a missing frame. b has delivered at most Window unacknowledged bytes, or one larger frame.
//
// a ends a session when the retention is exceeded, when the peer is removed, or when b no longer knows the
// session. The last happens if b has restarted, has activated a newer session, or its application has called
// Hub.End. Unless the peer was removed, a then opens a new session. Unacknowledged frames are discarded, and
// the application must recover their content.
//
// # Current, silent and lapsed sessions
//
// The sender must eventually stop waiting for an unresponsive receiver. By then the receiver must have
// stopped serving reads from the session's data. The arrival of heartbeats cannot ensure that: a node that
// was paused for ten seconds finds ten seconds of heartbeats in its socket, and would consider itself up to
// date. The receiver therefore sends stamps of its own clock, which the sender echoes:
//
//	b's clock   t0 --Ack(stamp t0)--> a: heardAt --Data(echo t0)--> b
//	            b is current until t0 + Timeout                 (Hub.Current; then silent: OnSilence)
//	            a waits for b until heardAt + Timeout + Margin  (then lapsed: OnLapse)
//
// t0 precedes heardAt, so b is silent before the session lapses at a, regardless of delays and pauses. The two
// clocks need not agree. Their rates must differ by less than Margin per Timeout. a uses stamps as times only to
// suspect a delay, which a round trip on its own clock must confirm (transit.go).
//
// b sends Over if it will never be current in a session again: when it shuts down, or when it gets a message
// for a session of this process that it no longer knows. The session then lapses at a without the timeout.
// For a session of another process, b sends Unknown, and a waits for the timeout.
//
// A lapsed session can resume. a echoes a new stamp only after OnLapse(false) has returned. b becomes current
// again once it has delivered all frames that a had accepted when it sent that echo. b then has every frame
// that was acknowledged without it, provided that the application keeps sending to a lapsed session.
// After Hub.Suspend, however short, b becomes current in the same way, because it has dropped frames.
//
// # Flow control
//
// a has at most Window unacknowledged payload bytes in flight. Further frames wait in the retention queue.
// Send never blocks. If the retention is exceeded, the session ends with ErrFull, so a slow peer affects only
// its own session (L5).
//
// Frames are retained in wire format, in memory blocks from a pool that all links of a hub share. With prompt
// acknowledgements, a few blocks are reused continuously (frames.go).
//
// # Batching
//
// Each message wakes several threads regardless of its size, so the hub batches:
//
//   - Send transmits immediately after a pause. Frames sent within FlushDelay of the last transmission wait for
//     the end of that delay, and are then transmitted to all peers together.
//   - Queue is for frames that are not urgent, such as those of engine batches. The caller follows it with
//     Flush. At low rates Flush transmits immediately. Otherwise frames wait up to CoalescePeriod, and all hubs
//     transmit at the same wall-clock times.
//   - An acknowledgement piggybacks on the next Data message to its peer, or is sent alone after AckDelay.
//   - An idle link sends one Both message per Idle, which carries the stamp for one direction and the echo for
//     the other. All hubs send these at the same wall-clock times.
//   - While frames are unacknowledged, a heartbeat follows after Heartbeat and reveals lost trailing frames.
//
// # Wire format
//
// Each line is one mesh message. Fixed-size integers are little-endian. A field of type n is a varint
// (encoding/binary's Uvarint).
//
//	header    | 'K' | 'L' | version | kind | cluster: u32 |           8 bytes
//	session   | boot of sender: u64 | boot of receiver | number: n |  17 bytes or a few more
//
//	1 Open     header | boot | attempt | name of the cluster ...
//	2 Accept   header | session | attempt: u64 | stamp: u64 | window: u64
//	3 Data     header | session | frames
//	4 Ack      header | session | state
//	5 Unknown  header | session            (the session belongs to another process of the receiver)
//	6 Refuse   header | reason ...         (the same in all versions)
//	7 Request  header | boot | id | time left in ns | length: u8 | method | body ...
//	8 Response header | boot | id | 0 | body ...
//	                              | 1 | length: u8 | code | text ...
//	9 Cancel   header | boot | id
//	10 Both    header | session of the frames | number of the reverse session: n | state | frames
//	11 Over    header | session            (the receiver will never be current in it again)
//
//	frames    | echo: n | first: n | last - first + 1: n | { length: n | payload ... } ...
//	state     | stamp: n | applied: n | from: n | to - from: n |
//
// cluster is the low 32 bits of the XXH3 hash of the cluster's name. Stamps are milliseconds of the receiver's
// clock, rounded down, plus one. A message holds up to 64 KiB and 1,024 frames. The overhead is typically
// 2 bytes per frame and about 34 per message, plus 2 or 9 per message in the mesh.
//
// A message from another cluster or protocol version gets a Refuse in response. It is counted, and both sides
// log it once.
//
// # RPCs
//
// The hub never resends a request. It drops the duplicates of a mesh, so a CallHandler runs at most once for
// an RPC (seenRequests). A request that more than 1,024 later ones have overtaken may be dropped too.
//
// A connection that breaks or is not open yet loses requests and responses. While Call waits, it therefore
// asks the peer every 500 ms whether the RPC is being served, and fails with ErrLost if it is not (calls.await).
//
// An error travels as a code (Config.Errors) and unwraps to the same sentinel at the caller. A response that
// arrives after the RPC has ended is dropped. Each served RPC has its own goroutine, up to CallsPerPeer for one
// peer, and further requests fail with ErrBusy. A QuickHandler responds on the goroutine that receives the peer's
// messages instead. It takes no lock of the hub, and the requests of a peer that keeps
// that goroutine busy get their own goroutines again, up to one for each core (quick.go).
//
// Nearly all the cost of an RPC is for waking goroutines: the server's mesh, the handler, and the same on the
// way back. Concurrent RPCs share these wake-ups (BenchmarkCall).
//
// # Relays
//
// When a peer misses a heartbeat, the hub probes it directly, and then through other peers. The first relay
// that carries a probe and its reply carries all messages to that peer, until a direct probe succeeds again.
// A relay keeps no state. Sessions, stamps and RPCs remain end to end, so they see a change of path only as
// loss and reordering (relay.go).
//
// # Goroutines and locking
//
// Run's goroutine handles timers and delayed transmissions. The mesh may handle the incoming messages of each
// connection on a separate goroutine. All of these hold Hub.dispatch while they call the Handler, so its calls
// never overlap. RPCs do not take that lock.
// The state machines in outgoing.go and incoming.go have no goroutines, locks or clock of their own. Hub
// documents the lock order.
package link
