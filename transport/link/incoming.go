package link

import (
	"slices"
	"time"
)

const (
	// maxPending limits the granted sessions of one peer that wait for their first Data message.
	maxPending = 8
	// maxEarly limits the number of frames buffered behind a missing one.
	maxEarly = 65_536
	// The same missing frame is requested at most once per Heartbeat/resendRequestDivisor.
	resendRequestDivisor = 4
)

// incoming is the state machine that receives from one peer. It has no goroutines, locks or clock, and reports
// events to its sink synchronously. Hub.dispatch guards all fields.
//
// A granted session becomes active with the first Data message that carries it, because only that proves the
// sender to be alive. Activating a session discards all that were granted earlier, so delayed messages cannot
// revive an old session.
type incoming struct {
	cfg     *Config
	peer    string
	tag     uint32
	granted *uint64 // the hub's counter of granted sessions, shared by all peers
	sink    sink

	pending []pending // granted sessions that are not active yet, oldest first
	session Session   // the active session; zero = none

	received   uint64            // all frames up to this number are delivered
	early      map[uint64][]byte // frames that arrived after a missing one, by number
	earlyBytes int64             // their payload bytes; at most Config.Window

	requested   uint64 // the frame after those of the latest resend request
	requestedAt clock  // when it was requested

	echo          clock  // newest of this node's stamps that came back; the sender was alive after it
	oldestEcho    clock  // an earlier echo precedes messages that this node has dropped
	silent        bool   // the echo has expired, and the session has not resumed
	resumeAt      uint64 // while silent: the frame whose delivery resumes the session
	resumeAtKnown bool   // resumeAt is set

	scratch []byte
	count   inCount
}

type inCount struct {
	frames, bytes, duplicates, early, resendRequests, unknown, sessions, silences uint64
}

// pending is a granted session and the sender's attempt that requested it.
type pending struct {
	session Session
	opening uint64
}

// sink receives the events of an incoming state machine. Its methods correspond to those of Handler.
type sink interface {
	onSession(s Session)
	onFrame(s Session, n uint64, payload []byte)
	onSilence(s Session)
	onResume(s Session)
}

func newIncoming(cfg *Config, peer string, granted *uint64, to sink) *incoming {
	return &incoming{cfg: cfg, peer: peer, tag: clusterTag(cfg.Cluster), granted: granted, sink: to}
}

// onOpen grants a session and reports whether the attempt is new. A repeated attempt gets the same pending
// session.
func (in *incoming) onOpen(now clock, m open, tx transmit) (first bool) {
	i := slices.IndexFunc(in.pending, func(p pending) bool { return p.session.SenderBoot == m.boot && p.opening == m.opening })
	if first = i < 0; first {
		if len(in.pending) == maxPending {
			in.pending = slices.Delete(in.pending, 0, 1)
		}
		*in.granted++
		s := Session{Peer: in.peer, SenderBoot: m.boot, ReceiverBoot: in.cfg.Boot, Number: *in.granted}
		in.pending = append(in.pending, pending{s, m.opening})
		i = len(in.pending) - 1
	}
	in.scratch = accept{in.pending[i].session, m.opening, stampAt(now), uint64(in.cfg.Window)}.append(in.scratch[:0], in.tag)
	tx(in.scratch)
	return first
}

// known reports whether s is the active session, after activating it if it is pending. It returns false for a
// session that has ended or was never granted.
func (in *incoming) known(s Session) bool {
	if in.session.Number != 0 && in.same(s) {
		return true
	}
	i := slices.IndexFunc(in.pending, func(p pending) bool { return p.session == s })
	if i < 0 {
		return false
	}
	in.pending = slices.Delete(in.pending, 0, i+1)
	in.session = s
	in.received, in.early, in.earlyBytes = 0, nil, 0
	in.requested, in.requestedAt = 0, 0
	in.echo, in.silent, in.resumeAtKnown = 0, false, false
	in.count.sessions++
	in.sink.onSession(s)
	return true
}

func (in *incoming) same(s Session) bool {
	return s == in.session
}

// stale reports whether the newest echoed stamp is older than Config.Timeout, or than dropped messages.
func (in *incoming) stale(now clock) bool {
	return now-in.echo > in.cfg.Timeout || in.echo < in.oldestEcho
}

// currentUntil returns when the session stops being current unless a newer echo arrives. It returns 0 if there
// is no session or it is silent.
func (in *incoming) currentUntil() clock {
	if in.session.Number == 0 || in.silent {
		return 0
	}
	return in.echo + in.cfg.Timeout
}

// tick marks the session as silent if its echo is stale.
func (in *incoming) tick(now clock) {
	if in.session.Number == 0 || !in.stale(now) {
		return
	}
	in.resumeAtKnown = false
	if !in.silent {
		in.silent = true
		in.count.silences++
		in.sink.onSilence(in.session)
	}
}

// onData handles frames and heartbeats. It returns the range from..to-1 of missing frames that the caller must
// request in an acknowledgement. The range is empty if from == to.
func (in *incoming) onData(now clock, m data, tx transmit) (from, to uint64) {
	if !in.known(m.session) {
		in.count.unknown++
		in.scratch = appendOver(in.scratch[:0], in.tag, in.cfg.Boot, m.session)
		tx(in.scratch)
		return 0, 0
	}
	if m.echo == 0 || m.echo > stampAt(now) {
		return 0, 0 // not a stamp that this node has sent
	}
	echo := clockOf(m.echo)
	if in.echo == 0 {
		in.echo = echo
	}
	// Detect silence before applying the new echo: a node that was paused may see this message before its tick.
	in.tick(now)
	in.echo = max(in.echo, echo)

	n := m.first
	for payload, ok := m.next(); ok; payload, ok = m.next() {
		in.take(n, payload)
		n++
	}
	for payload, ok := in.early[in.received+1]; ok; payload, ok = in.early[in.received+1] {
		in.forget(in.received + 1)
		in.deliver(in.received+1, payload)
	}
	in.resume(now, m.last)
	return in.missing(now, m.first)
}

// take delivers frame n if it is the next one. It buffers a later frame, within limits, and drops a duplicate.
func (in *incoming) take(n uint64, payload []byte) {
	switch {
	case n <= in.received:
		in.count.duplicates++
	case n == in.received+1:
		in.forget(n)
		in.deliver(n, payload)
	default:
		size := int64(len(payload))
		if _, ok := in.early[n]; ok || len(in.early) >= maxEarly || in.earlyBytes+size > in.cfg.Window {
			return
		}
		if in.early == nil {
			in.early = map[uint64][]byte{}
		}
		in.early[n] = slices.Clone(payload)
		in.earlyBytes += size
		in.count.early++
	}
}

func (in *incoming) forget(n uint64) {
	if p, ok := in.early[n]; ok {
		in.earlyBytes -= int64(len(p))
		delete(in.early, n)
	}
}

func (in *incoming) deliver(n uint64, payload []byte) {
	in.received = n
	in.count.frames++
	in.count.bytes += uint64(len(payload))
	in.sink.onFrame(in.session, n, payload)
}

// resume ends a silence once the echo is fresh and all frames are delivered that the sender had accepted when
// it sent that echo. last is the sender's latest accepted frame according to the current message.
func (in *incoming) resume(now clock, last uint64) {
	if !in.silent || in.stale(now) {
		return
	}
	if !in.resumeAtKnown {
		in.resumeAtKnown, in.resumeAt = true, last
	}
	if in.received >= in.resumeAt {
		in.silent, in.resumeAtKnown = false, false
		in.sink.onResume(in.session)
	}
}

// missing returns the first gap to request, given that all frames before next were sent. It returns an empty
// range if there is no gap or its frames are on their way.
func (in *incoming) missing(now clock, next uint64) (from, to uint64) {
	from, to = in.received+1, max(next, in.received+1)
	if len(in.early) > 0 {
		least := uint64(0)
		for n := range in.early {
			if least == 0 || n < least {
				least = n
			}
		}
		if to == from || least < to {
			to = least
		}
	}
	// The resent frames precede the echo of the request's stamp. Asking again before that echo would make a
	// slow link carry them many times.
	pending := in.echo < clockOf(stampAt(in.requestedAt)) || now-in.requestedAt < in.cfg.Heartbeat/resendRequestDivisor
	if to <= from || from < in.requested && pending {
		return 0, 0
	}
	in.requested, in.requestedAt = to, now
	in.count.resendRequests++
	return from, to
}

// appendAck appends an acknowledgement with a new stamp.
func (in *incoming) appendAck(b []byte, now clock, applied, from, to uint64) []byte {
	return ack{in.session, stampAt(now), applied, from, to}.append(b, in.tag)
}

// gone ends the active session and discards the pending ones, without notifying the sender.
func (in *incoming) gone() {
	if in.session.Number != 0 && !in.silent {
		in.silent = true
		in.sink.onSilence(in.session)
	}
	in.session, in.pending, in.early, in.earlyBytes = Session{}, nil, nil, 0
}

// leave ends the session because this process is stopping, and sends Over to the sender.
func (in *incoming) leave(tx transmit) {
	s := in.session
	in.gone()
	if s.Number != 0 {
		tx(appendOver(nil, in.tag, in.cfg.Boot, s))
	}
}

// tickEvery returns the interval between ticks while a link has outstanding work.
func tickEvery(cfg *Config) time.Duration { return max(cfg.Heartbeat/2, time.Millisecond) }
