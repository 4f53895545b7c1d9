package link

import "fmt"

// Session identifies one sequence of numbered frames from a sender to a receiver. A restart of either side, or
// the loss of a session, leads to a new one. Frame numbers start at 1 in each session. Sessions are comparable
// with ==.
type Session struct {
	Peer         string // the other node: the sender of an incoming session, the receiver of an outgoing one
	SenderBoot   uint64
	ReceiverBoot uint64
	// Number is assigned by the receiver and increases with every session that its process grants. It orders
	// the sessions between two processes, even if the network reorders their messages.
	Number uint64
}

// String formats the session for logs.
func (s Session) String() string {
	return fmt.Sprintf("%s#%d(%x>%x)", s.Peer, s.Number, s.SenderBoot, s.ReceiverBoot)
}

// Handler receives the events of all links of a hub, one call at a time. Its methods must not block, because
// that delays the messages of all peers. They may call Hub.Send and Hub.Ack, but not Hub.Call or
// Hub.PeerStats.
type Handler interface {
	// OnSession announces a new incoming session. Earlier sessions from that peer have ended and deliver no
	// further frames.
	OnSession(s Session)
	// OnFrame delivers the next frame of a session, exactly once and in order. payload is valid only during the
	// call. The application calls Hub.Ack once it has applied the frame.
	OnFrame(s Session, n uint64, payload []byte)
	// OnSilence reports that an incoming session is no longer current. The sender may acknowledge operations
	// without this node, so the session's data may be outdated.
	OnSilence(s Session)
	// OnResume reports that a silent session is current again. The sender has echoed a fresh stamp, and every
	// frame that it had accepted by then has been passed to OnFrame.
	OnResume(s Session)

	// OnPeer reports that an outgoing session is ready for Send (up), or that it has ended. The unacknowledged
	// frames of an ended session are never acknowledged.
	OnPeer(s Session, up bool)
	// OnAck reports that the receiver has applied all frames up to n.
	OnAck(s Session, n uint64)
	// OnLapse with lapsed true reports that the receiver of an outgoing session is certain not to be current, so
	// operations may be acknowledged without it. A session lapses when its receiver stops responding. Every
	// ended session lapses, unless it had lapsed before it ended.
	//
	// OnLapse with lapsed false reports that the receiver is about to become current again. From this call on,
	// nothing may be acknowledged without it.
	OnLapse(s Session, lapsed bool)
}
