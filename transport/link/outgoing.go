package link

import (
	"sync/atomic"
	"time"
)

const (
	// packBytes and packFrames limit the frames in one message. The limits are high enough to amortize the cost
	// of a message, and low enough that resending one is cheap.
	packBytes  = 64 << 10
	packFrames = 1024
	// retainedOverhead is the memory charged for a retained frame in addition to its payload, in bytes.
	retainedOverhead = 40
	// openBackoff is the longest delay between attempts to open a session, in multiples of Config.Heartbeat.
	openBackoff = 5
)

// clock is the monotonic time since the hub's origin (clockOrigin). It is never 0.
type clock = time.Duration

// transmit sends one message to a state machine's peer; see transport.Mesh.Send.
type transmit func(parts ...[]byte) bool

type outState uint8

const (
	outIdle    outState = iota // not started, or the peer was removed
	outOpening                 // requesting a session
	outUp                      // a session is established
)

// outgoing is the state machine that sends to one peer. It has no goroutines, locks or clock, and appends its
// events to a list that the hub drains. The peer's out lock guards all fields.
//
//	opening --Accept--> up --Unknown, Over, retention exceeded--> opening
//	opening, up --peer removed--> idle
//
//	       acked        sent              last
//	 ------|------------|-----------------|      frame numbers
//	 freed  in flight    waiting for the window
//	        retained: within Retention and RetentionAge
//
// Invariant: 0 <= acked <= sent <= last, and frames.len() == last - acked.
type outgoing struct {
	cfg    *Config
	peer   string
	tag    uint32
	events []outEvent // not yet passed to the Handler

	state    outState
	attempts *atomic.Uint64 // the hub's counter of attempts to open, shared by all peers
	opening  uint64         // the current attempt; an Accept for another one is ignored
	nextOpen clock          // earliest time of the next Open message
	openWait time.Duration  // delay after that message

	// Valid in state outUp.
	session           Session
	window            int64      // limit for inFlight: the smaller of both sides' Config.Window
	acked, sent, last uint64     // latest frame acknowledged, transmitted and accepted
	frames            frameQueue // frames acked+1..last
	inFlight          int64      // payload bytes of frames acked+1..sent
	blocked           bool       // the last flush left frames behind, because of the window or a failed transmission
	lastSendAt        clock      // time of the last transmission, not counting resends

	// The receiver is current for Timeout after the newest of its stamps that was echoed. It created that stamp
	// before heardAt, so it is silent by lapseAt.
	heard   uint64    // newest stamp received
	heardAt clock     // when it was received
	echo    uint64    // newest stamp that may be echoed; see releaseEcho
	lapsed  bool      // the session is up, but lapseAt has passed
	lapsing []lapsing // ended sessions whose receivers may still be current

	// piggyback returns a due acknowledgement for the reverse direction, if that session belongs to the peer's
	// process with the given boot ID. It may be nil.
	piggyback func(boot uint64) (a ack, ok bool)

	refused string   // the reason that the peer gave for refusing this node; empty = not refused
	scratch []byte   // reusable buffer for message headers
	parts   [][]byte // reusable list of message parts
	count   outCount
}

type outCount struct {
	frames, bytes, messages, resent, sessions, lost uint64
}

// lapsing is an ended session and the time at which it lapses.
type lapsing struct {
	session Session
	at      clock
}

type outEventKind uint8

const (
	outPeerUp outEventKind = iota
	outPeerDown
	outAck
	outLapse
	outReturn
)

// outEvent is a pending call of Handler.OnPeer, OnAck or OnLapse. outReturn stands for OnLapse(false).
type outEvent struct {
	kind    outEventKind
	session Session
	n       uint64 // the acknowledged frame, for outAck
}

func newOutgoing(cfg *Config, peer string, attempts *atomic.Uint64, memory *blocks) *outgoing {
	return &outgoing{cfg: cfg, peer: peer, tag: clusterTag(cfg.Cluster), attempts: attempts, frames: frameQueue{memory: memory}}
}

func (o *outgoing) emit(k outEventKind, s Session, n uint64) {
	o.events = append(o.events, outEvent{k, s, n})
}

// begin starts a new attempt to open a session. tick sends the Open message.
func (o *outgoing) begin(now clock) {
	o.state = outOpening
	o.opening = o.attempts.Add(1)
	// Keep a later nextOpen, so that repeated failures do not send Open more often than once per Heartbeat.
	o.nextOpen = max(now, o.nextOpen)
	o.openWait = o.cfg.Heartbeat
}

// retry cancels the backoff of an attempt to open, because the peer has shown that it is running.
func (o *outgoing) retry(now clock) {
	if o.state == outOpening {
		o.nextOpen, o.openWait = now, o.cfg.Heartbeat
	}
}

// lose ends the session, discards its frames and starts opening a new one.
func (o *outgoing) lose(now clock) {
	if o.state != outUp {
		return
	}
	o.emit(outPeerDown, o.session, 0)
	if !o.lapsed {
		o.lapsing = append(o.lapsing, lapsing{o.session, o.lapseAt()})
	}
	o.frames.clear()
	o.acked, o.sent, o.last, o.inFlight, o.blocked = 0, 0, 0, 0, false
	o.session, o.heard, o.echo, o.lapsed = Session{}, 0, 0, false
	o.count.lost++
	o.begin(now)
}

// stop ends the session without opening another, because the peer was removed.
func (o *outgoing) stop(now clock) {
	o.lose(now)
	o.state = outIdle
}

// lapseAt returns the time by which the receiver is certain to be silent unless a newer stamp is echoed.
func (o *outgoing) lapseAt() clock { return o.heardAt + o.cfg.Timeout + o.cfg.Margin }

// send accepts one frame and returns its number. flush transmits it.
func (o *outgoing) send(now clock, s Session, payload []byte) (uint64, error) {
	if o.state != outUp || s != o.session {
		return 0, ErrDown
	}
	if o.frames.bytes+int64(len(payload))+retainedOverhead > o.cfg.Retention {
		o.lose(now)
		return 0, ErrFull
	}
	o.last++
	o.frames.push(payload, now)
	o.count.frames++
	o.count.bytes += uint64(len(payload))
	return o.last, nil
}

// flush transmits as many waiting frames as the window allows.
func (o *outgoing) flush(now clock, tx transmit) {
	defer func() { o.blocked = o.sent < o.last }()
	for o.state == outUp && o.sent < o.last {
		end, size := o.sent, int64(0)
		for end < o.last && end-o.sent < packFrames {
			n := int64(o.frames.at(int(end - o.acked)).size)
			if o.inFlight+size+n > o.window && o.inFlight+size > 0 {
				break
			}
			if size > 0 && size+n > packBytes {
				break
			}
			end++
			size += n
		}
		if end == o.sent || !o.transmit(o.sent+1, end, tx) {
			return
		}
		o.sent = end
		o.inFlight += size
		o.lastSendAt = now
	}
}

// transmit sends frames first to last in one message. If last < first, the message is a heartbeat.
func (o *outgoing) transmit(first, last uint64, tx transmit) bool {
	m := data{session: o.session, echo: o.echo, last: o.last, first: first}
	o.scratch = o.scratch[:0]
	var reverseAck ack
	ok := false
	if o.piggyback != nil {
		reverseAck, ok = o.piggyback(o.session.ReceiverBoot)
	}
	if ok {
		o.scratch = m.appendBoth(o.scratch, o.tag, reverseAck)
	} else {
		o.scratch = m.append(o.scratch, o.tag)
	}
	o.parts = append(o.parts[:0], o.scratch)
	if last >= first {
		o.parts = o.frames.appendRuns(o.parts, int(first-o.acked-1), int(last-o.acked))
	}
	sent := tx(o.parts...)
	clear(o.parts)
	if sent {
		o.count.messages++
	}
	return sent
}

// resend transmits frames from..to-1 again, as far as they are sent and unacknowledged.
func (o *outgoing) resend(from, to uint64, tx transmit) {
	from, to = max(from, o.acked+1), min(to, o.sent+1)
	for from < to {
		end, size := from, 0
		for end < to && end-from < packFrames {
			n := o.frames.at(int(end - o.acked - 1)).size
			if size > 0 && size+n > packBytes {
				break
			}
			end++
			size += n
		}
		if !o.transmit(from, end-1, tx) {
			return // the receiver will repeat its request
		}
		o.count.resent += end - from
		from = end
	}
}

// tick handles all timeouts: lapses, the retention age, attempts to open, and heartbeats.
func (o *outgoing) tick(now clock, tx transmit) {
	keep := o.lapsing[:0]
	for _, f := range o.lapsing {
		if now >= f.at {
			o.emit(outLapse, f.session, 0)
		} else {
			keep = append(keep, f)
		}
	}
	o.lapsing = keep
	if o.state == outUp && o.frames.len() > 0 && now-o.frames.at(0).at > o.cfg.RetentionAge {
		o.lose(now)
	}
	switch o.state {
	case outOpening:
		if now >= o.nextOpen {
			o.scratch = open{o.cfg.Boot, o.opening, o.cfg.Cluster}.append(o.scratch[:0], o.tag)
			if tx(o.scratch) { // without a connection, the next tick tries again
				o.nextOpen = now + o.openWait
				o.openWait = min(2*o.openWait, openBackoff*o.cfg.Heartbeat)
			}
		}
	case outUp:
		if !o.lapsed && now >= o.lapseAt() {
			o.lapsed = true
			o.emit(outLapse, o.session, 0)
		}
		o.flush(now, tx)
		if o.heartbeatDue(now) {
			o.lastSendAt = now
			o.transmit(o.sent+1, o.sent, tx)
		}
	}
}

// due returns when tick must next run if nothing else happens, not counting idle heartbeats. It returns now if
// the link has outstanding work, and the hub then ticks at its regular interval.
func (o *outgoing) due(now clock) clock {
	switch {
	case o.state == outIdle:
		return 1 << 62
	case o.state != outUp || o.lapsed || o.sent > o.acked || o.sent < o.last || len(o.lapsing) > 0:
		return now
	}
	return o.lapseAt()
}

// heartbeatDue reports whether to send a heartbeat. With unacknowledged frames, one is due after Heartbeat.
// One is also due at each multiple of Idle, so that all links of a hub send together and wake threads once.
func (o *outgoing) heartbeatDue(now clock) bool {
	return now/o.cfg.Idle != o.lastSendAt/o.cfg.Idle || o.sent > o.acked && now >= o.lastSendAt+o.cfg.Heartbeat
}

func (o *outgoing) onAccept(now clock, m accept, tx transmit) {
	if o.state != outOpening || m.session.SenderBoot != o.cfg.Boot || m.opening != o.opening || m.session.Number == 0 {
		return
	}
	o.state, o.session, o.refused = outUp, m.session, ""
	o.window = int64(min(m.window, uint64(o.cfg.Window)))
	o.heard, o.echo, o.heardAt = m.stamp, m.stamp, now
	o.count.sessions++
	o.emit(outPeerUp, o.session, 0)
	// Send a heartbeat now, because the receiver activates the session on its first Data message.
	o.lastSendAt = now
	o.transmit(1, 0, tx)
}

// onAck handles an acknowledgement. The caller must deliver the events and then call releaseEcho.
func (o *outgoing) onAck(now clock, m ack, tx transmit) {
	if o.state != outUp || m.session != o.session || m.applied > o.sent {
		return
	}
	if m.stamp > o.heard {
		o.heard, o.heardAt = m.stamp, now
		if o.lapsed {
			o.lapsed = false
			o.emit(outReturn, o.session, 0)
		}
	}
	if m.applied > o.acked {
		for ; o.acked < m.applied; o.acked++ {
			o.inFlight -= int64(o.frames.pop())
		}
		o.emit(outAck, o.session, o.acked)
	}
	if m.from < m.to {
		o.resend(m.from, m.to, tx)
	}
	if o.blocked { // only blocked frames are due here; new ones wait for Config.FlushDelay
		o.flush(now, tx)
	}
}

// releaseEcho allows the newest stamp to be echoed. The echo can make the receiver current again, so this must
// not happen before Handler.OnLapse(false) has returned.
func (o *outgoing) releaseEcho() { o.echo = o.heard }

func (o *outgoing) onUnknown(now clock, s Session) {
	if o.state == outUp && s == o.session {
		o.lose(now)
	}
}

// onOver handles the receiver's statement that it will never be current in s again. The session then lapses at
// the next tick instead of after the timeout.
func (o *outgoing) onOver(now clock, s Session) {
	o.onUnknown(now, s)
	for i := range o.lapsing {
		if o.lapsing[i].session == s {
			o.lapsing[i].at = now
		}
	}
}

// onRefuse records the peer's reason for refusing this node, and reports whether it has changed.
func (o *outgoing) onRefuse(why string) bool {
	changed := o.refused != why
	o.refused = why
	return changed
}
