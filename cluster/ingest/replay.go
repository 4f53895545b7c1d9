package ingest

import (
	"fmt"
	"math"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/engine"
)

// purpose is why a replay was asked for.
type purpose uint8

const (
	join     purpose = iota // no cursor: everything that the engine still has
	recovery                // a gap on a connection that stands
	prove                   // a connection that was lost: is it the same engine run?
	probe                   // a silent stream: has it lost its tail, or restarted?
	refill                  // a stream that began late: can older batches be had now?
)

// aside says whether the stream goes on while the replay runs.
func (p purpose) aside() bool { return p == probe || p == refill }

// replay is one request and its answer. Every request has a socket of its own: replies
// carry no mark of the request, and those of an abandoned one must not be taken for
// those of the next. It never waits for the peer: time-outs come from the loop's tick.
type replay struct {
	st       *stream
	purpose  purpose
	sock     transport.ReplaySocket
	deadline time.Time
	opened   time.Time
	asked    time.Time
	start    uint64 // what is asked for
	turn     turn
	bytes    int64 // of the answer, until now
	ended    bool  // its end marker has come

	verify   bool // the first reply must be the cursor's batch
	verified bool
	pos      uint64 // latest reply; valid once began
	began    bool
	progress bool // it has moved the cursor, or waits for its turn
	unusable bool // the endpoint
	shortage bool // this node could not open a socket
	stuck    bool // the latest reply did not advance it
	cut      bool // its connection ended, as it does at a batch above MaxMessage

	// Of a pushing source: the socket's connection counters when it was asked for. The
	// answer speaks of the run that there was then.
	connects, disconnects uint64
}

func (st *stream) canReplay() bool {
	return !st.noReplay && st.src.replayEndpoint(st.rank) != ""
}

// begin asks for a replay from the cursor itself, or from joinFrom without one.
func (st *stream) begin(p purpose) {
	if p.aside() {
		st.become(live)
	} else {
		st.become(replaying)
	}
	s := st.src
	l := s.loop
	r := &replay{st: st, purpose: p, verify: st.cur.set && p != refill, opened: l.tl.Now(), deadline: l.tl.Now().Add(l.cfg.ReplayTimeout)}
	if b := s.bound; b != nil {
		r.connects, r.disconnects = b.connects, b.disconnects
	}
	s.n.Replays++
	if p.aside() {
		s.n.Probes++
	}
	st.rep = r
	if p == join {
		st.updateStanding()
	}
	sock, err := l.tl.OpenReplay(s.replayEndpoint(st.rank), r)
	if err == nil {
		r.sock = sock
		switch {
		case p == refill:
			r.start = st.base - 1
		case r.verify:
			r.start = st.cur.seq
		case p == probe: // only the end marker, to see whether the endpoint responds
			r.start = math.MaxInt64
		default:
			r.start = st.joinFrom
		}
		if p == join || p == refill {
			r.turn = needsTurn
		} else {
			r.ask()
		}
		return
	}
	r.failed(err)
}

// ask sends the request. Time-outs count from here.
func (r *replay) ask() {
	l := r.st.src.loop
	r.asked = l.tl.Now()
	r.deadline = r.asked.Add(l.cfg.ReplayTimeout)
	if err := r.sock.Request(r.start); err != nil {
		r.failed(err)
	}
}

// failed: the next tick gives up, no caller is in the middle of something then.
func (r *replay) failed(err error) {
	s := r.st.src
	s.fail("replay from %s: %v", s.replayEndpoint(r.st.rank), err)
	if r.shortage = isShortage(err); r.shortage {
		r.deadline = s.loop.tl.Now().Add(s.loop.jitter(s.loop.cfg.RetryMin))
		return
	}
	r.unusable, r.deadline = true, s.loop.tl.Now()
}

// tick looks at the time-outs. Those of a replay that waits for its turn do not run.
func (r *replay) tick(now time.Time) {
	timeout := r.st.src.loop.cfg.ReplayTimeout
	switch {
	case r.turn == waitsForTurn:
	case !now.Before(r.deadline) && !r.excused(now):
		r.timeout()
		r.st.settle()
	case r.turn == hasTurn && now.Sub(r.asked) > maxTurn:
		r.st.src.loop.turns.over(r) // it goes on, but no longer at the cost of others
	case r.turn == hasTurn && r.deadline.Sub(now) < timeout-timeout/4 && r.sock.Idle():
		// An engine that sends nothing, or no more, must not keep others waiting.
		r.st.src.loop.turns.over(r)
	}
}

// dropReplay abandons the replay that runs, if any.
func (st *stream) dropReplay() {
	r := st.rep
	st.rep = nil
	if r != nil && r.sock != nil {
		r.sock.Close()
		st.src.loop.turns.over(r)
	}
}

// merged says whether the replay has reached the live batches that are held.
func (st *stream) merged() bool {
	r := st.rep
	return st.state == replaying && r != nil && st.cur.set && (!r.verify || r.verified) &&
		st.held.len() > 0 && st.caughtUp()
}

// finish ends a replay that has done what it was asked for.
func (st *stream) finish() {
	r := st.rep
	st.become(live)
	st.updateStanding()
	st.depth.ended(st.cur.seq)
	st.disprove("")
	st.src.noteResumed()
	st.holeAt.set, st.need.set = false, false
	st.heard = st.src.loop.tl.Now()
	st.overlap = st.heard.Add(3 * st.src.loop.cfg.ReplayTimeout)
	// The engine run is the one of the cursor, as of when it was asked.
	st.broken = false
	st.connects, st.disconnects = r.connects, r.disconnects
}

// OnConnect: only engines that are there take turns.
func (r *replay) OnConnect() {
	r.responded(r.opened)
	if r.turn == needsTurn {
		r.st.src.loop.turns.wait(r)
	}
}

// OnDisconnect: what is missing will not come over this connection. The time-out is
// brought forward, not taken at once: what was received may be complete.
func (r *replay) OnDisconnect() {
	r.cut = true
	if soon := r.st.src.loop.tl.Now().Add(r.st.src.loop.cfg.RetryMin); r.st.rep == r && soon.Before(r.deadline) {
		r.deadline = soon
	}
}

// MaxMessage implements transport.ReplayLimiter.
func (r *replay) MaxMessage() int64 { return r.st.src.loop.cfg.MaxMessage }

// OnReply handles one reply.
func (r *replay) OnReply(frames [][]byte) {
	st := r.st
	if st.rep != r {
		return
	}
	topic, seq, payload, end, err := engine.ParseReplay(frames)
	if r.stuck = true; err != nil {
		st.src.n.Malformed++
		st.src.fail("%v", err)
		return
	}
	if r.bytes == 0 {
		r.responded(r.asked)
	}
	st.src.markDirty()
	r.bytes += int64(len(payload))
	r.ended = end
	st.replaySilent = false
	began, verified, pos := r.began, r.verified, r.pos
	switch {
	case !end && len(frames) > 2 && !st.src.acceptsTopic(topic): // older engines send no topic
		r.otherTopic(topic)
	case r.purpose == probe && !r.verify:
		st.noReplay = false
		st.begin(join)
	case r.purpose == refill:
		r.older(end, seq)
	case end:
		r.end()
	default:
		r.batch(seq, payload)
	}
	// Only what brings the replay on buys it time: an answer that repeats itself for ever
	// must not hold back what the engine says live.
	if st.rep == r && (r.began != began || r.verified != verified || r.pos != pos) {
		r.stuck = false
		r.deadline = st.src.loop.tl.Now().Add(st.src.loop.cfg.ReplayTimeout)
	}
	st.settle()
}

// older handles the first reply to a refill: if it is older than what the stream began
// with, beginning again from the oldest gives more than going on.
func (r *replay) older(end bool, seq uint64) {
	st := r.st
	st.dropReplay()
	st.short, st.late = false, true
	if !end && seq < st.base {
		st.rebase(refilled, fmt.Sprintf("batches before %d can be replayed now", st.base), 0)
	}
}

func (r *replay) batch(seq uint64, payload []byte) {
	st := r.st
	digest := xxh3.Hash(payload)
	st.replayAnswered = true
	if !r.began {
		switch {
		case !r.verify && st.held.len() > 0 && st.held.front().seq < seq:
			// The engine's buffer has rolled past the held batches, so the stream starts with them.
			st.rejoined = true
			st.finish()
			return
		case !r.verify:
			r.began, r.pos = true, seq-1 // a late start is normal: the buffer has an end
			st.depth.began(r.start, seq)
		case seq < st.cur.seq:
			return // older than asked for
		case seq > st.cur.seq:
			r.startedLate(seq)
			return
		case !st.cur.is(digest):
			st.failed(ReplayOtherContent)
			st.otherRun(restarted, fmt.Sprintf("batch %d has other content than before: the engine restarted", seq))
			return
		default:
			r.began, r.verified, r.pos = true, true, seq
			if st.cur.inherited {
				st.seen.add(seq, digest)
			}
			st.cur.digest, st.cur.inherited = digest, false
			st.verify(seq, digest)
			if st.merged() {
				st.finish()
			}
			return
		}
	}
	switch {
	case seq != r.pos+1 && seq <= r.pos:
		return // repeated
	case seq != r.pos+1:
		r.hole(seq)
		return
	}
	r.pos = seq
	if st.cur.set && seq <= st.cur.seq {
		return
	}
	st.src.n.ReplayedBatches++
	st.process(seq, digest, payload, nil, true)
	if st.rep != r {
		return
	}
	r.progress = true
	st.attempts = 0
	if st.merged() {
		st.finish()
	}
}

// startedLate: the engine has newer batches than the cursor's, but not that one.
func (r *replay) startedLate(seq uint64) {
	st := r.st
	st.failed(ReplayStartedLate)
	st.rolledOver = true
	why := fmt.Sprintf("replay begins at %d, after batch %d", seq, st.cur.seq)
	kind := r.withoutProof()
	if r.purpose == join && st.unbroken() && st.held.len() > 0 {
		kind = lost // the buffer rolled over mid-replay; reconnecting would drop the held batches
	}
	st.otherRun(kind, why)
}

// otherRun begins again because a replay has shown that the engine run is another one.
// The subscription may still have batches of the old run, held or unread, and their
// numbers may fit: it is closed with all that it has and opened again. Where engines
// push it is not this stream's alone. There, unless live batches are held, the number of
// the latest was one of the old run: lower ones are what is expected now, and no second
// restart.
func (st *stream) otherRun(kind lossKind, why string) {
	s := st.src
	again := kind == restarted && s.sock != nil
	if again {
		s.shut()
		st.onDisconnect()
	} else if kind == restarted && st.held.len() == 0 {
		st.arrived.set = false
	}
	st.rebase(kind, why, 0)
	if again {
		s.open()
	}
}

// withoutProof says what follows from an answer that does not have the cursor's
// batch: on a connection that stands the engine run is still the same.
func (r *replay) withoutProof() lossKind {
	if r.purpose == recovery && r.st.unbroken() {
		return lost
	}
	return restarted
}

// hole handles a jump inside an answer.
func (r *replay) hole(seq uint64) {
	st := r.st
	if !st.cur.set || !st.holeAt.set || st.holeAt.seq != st.cur.seq {
		st.holeAt.set, st.holeAt.seq = true, st.cur.seq
		st.begin(r.purpose)
		return
	}
	st.failed(ReplayHole)
	st.rebase(lost, fmt.Sprintf("batches %d to %d are missing in the replay", st.cur.seq+1, seq-1), seq)
}

// end handles the end marker.
func (r *replay) end() {
	st := r.st
	switch {
	case r.verify && !r.verified:
		st.failed(ReplayEmpty)
		kind := r.withoutProof()
		st.noReplay = kind == lost
		st.otherRun(kind, fmt.Sprintf("replay has nothing from batch %d on", st.cur.seq))
	case r.purpose == probe, !st.cur.set, st.caughtUp():
		st.finish()
	case r.progress:
		st.begin(r.purpose) // batches were published meanwhile
	default:
		r.retry(ReplayEndedEarly)
	}
}

// timeout: no reply for a while. Publishers lose the end marker along with replies
// when the reader is slow, so a stop is never the end: removals may follow.
func (r *replay) timeout() {
	st := r.st
	if r.shortage {
		st.begin(r.purpose)
		return
	}
	st.replaySilent = r.bytes == 0
	st.src.markDirty()
	switch {
	case r.unusable:
		st.giveUp(ReplayUnreachable)
	case r.purpose == probe && r.progress: // the stream was behind, and may still be
		st.begin(recovery)
	case r.purpose.aside():
		st.late = st.late || r.purpose == refill
		if !r.verified {
			st.src.n.ProbesSilent++
		}
		st.dropReplay()
	case r.progress:
		st.begin(r.purpose)
	case r.verified:
		r.retry(ReplayEndedEarly)
	default:
		r.retry(ReplaySilent)
	}
}

func (r *replay) retry(end ReplayEnd) {
	st := r.st
	if st.attempts++; st.attempts >= st.src.loop.cfg.ReplayAttempts {
		st.giveUp(end)
		return
	}
	st.begin(r.purpose)
}

func (st *stream) failed(end ReplayEnd) {
	st.src.n.ReplayFailed[end]++
	st.src.markDirty()
}

// giveUp goes on without a replay, by the rules for a source that has none.
func (st *stream) giveUp(end ReplayEnd) {
	r := st.rep
	st.failed(end)
	st.become(live)
	st.updateStanding()
	if r.purpose.aside() {
		return
	}
	st.noReplay, st.probeWait = true, 0
	why := fmt.Sprintf("replay failed (%v)", end)
	switch {
	case r.purpose == join && !st.cur.set: // the first live batch is the baseline
		st.unfillable = st.refilling && r.cut
	case r.purpose != prove && st.held.len() > 0 && st.caughtUp(): // live batches continue the cursor
	case st.need.set:
		st.rebase(lost, why, st.need.seq+1)
	case r.verified && r.cut: // a refill across the next batch would fail there again
		st.rebase(lost, fmt.Sprintf("replay breaks off at batch %d, which may exceed --max-message", st.cur.seq+1), st.cur.seq+2)
	case r.verified, r.purpose != prove && st.unbroken():
		st.rebase(lost, why, 0)
	default:
		st.rebase(restarted, why, 0)
	}
}
