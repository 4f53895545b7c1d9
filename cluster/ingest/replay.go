package ingest

import (
	"slices"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/sequence"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/engine"
)

// replay is one request and its response. Every request has a socket of its own, because replies
// do not identify their request. Timeouts come from the loop's tick.
type replay struct {
	st       *stream
	sock     transport.ReplaySocket
	err      error // of opening the socket or sending the request
	deadline time.Time
	asked    time.Time // or opened, until the request is sent
	start    uint64    // what is asked for
	links    links     // when it was opened: the response speaks of the run that there was then
	turn     turn
	bytes    int64 // of the response, until now
	ended    bool  // its end marker has come
	stuck    bool  // the latest reply did not advance it
}

// begin opens the request that the phase calls for.
func (st *stream) begin() {
	s, l := st.src, st.src.loop
	r := &replay{st: st, start: st.RequestFrom(), links: s.links(), asked: l.tl.Now(), deadline: l.tl.Now().Add(l.cfg.ReplayTimeout)}
	st.rep = r
	s.n.Replays++
	if !st.Phase.Replays() {
		s.n.Probes++
	}
	sock, err := l.tl.OpenReplay(s.replayEndpoint(st.rank), r)
	switch {
	case err != nil:
		r.failed(err)
	case !st.Endpoint.Mute() && (st.Phase == sequence.Joining || !st.Cursor.Set || r.start != st.Cursor.Seq):
		r.sock, r.turn = sock, needsTurn
	default:
		r.sock = sock
		r.ask()
	}
}

// ask sends the request. Timeouts count from here.
func (r *replay) ask() {
	l := r.st.src.loop
	r.asked = l.tl.Now()
	r.deadline = r.asked.Add(l.cfg.ReplayTimeout)
	if err := r.sock.Request(r.start); err != nil {
		r.failed(err)
	}
}

// failed leaves the consequences to the next tick, when no caller is in the middle of a step.
func (r *replay) failed(err error) {
	s := r.st.src
	s.fail("replay from %s: %v", s.replayEndpoint(r.st.rank), err)
	r.err, r.deadline = err, s.loop.tl.Now()
	if isShortage(err) {
		r.deadline = r.deadline.Add(s.loop.jitter(s.loop.cfg.RetryMin))
	}
}

// tick looks at the timeouts. Those of a replay that waits for its turn do not run.
func (r *replay) tick(now time.Time) {
	st, l := r.st, r.st.src.loop
	switch timeout := l.cfg.ReplayTimeout; {
	case r.turn == waitsForTurn:
	case !now.Before(r.deadline) && isShortage(r.err):
		st.do(sequence.Step{Ask: true})
	case !now.Before(r.deadline) && !r.excused(now):
		if !st.Phase.Replays() && st.Answer.Stage < sequence.Begun {
			st.src.n.ProbesSilent++
		}
		st.do(st.OnTimeout(st.facts(), r.err != nil))
		st.settle()
	case r.turn == hasTurn && (now.Sub(r.asked) > maxTurn || r.deadline.Sub(now) < timeout-timeout/4 && r.sock.Idle()):
		l.turns.over(r) // it goes on, but a slow or silent engine must not keep others waiting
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

// OnConnect: only engines that are there take turns.
func (r *replay) OnConnect() {
	r.responded(r.asked)
	if r.turn == needsTurn {
		r.st.src.loop.turns.wait(r)
	}
}

// OnDisconnect brings the timeout forward: what is missing will not come over this connection.
func (r *replay) OnDisconnect() {
	if soon := r.st.src.loop.tl.Now().Add(r.st.src.loop.cfg.RetryMin); soon.Before(r.deadline) {
		r.deadline = soon
	}
}

// MaxMessage implements transport.ReplayLimiter.
func (r *replay) MaxMessage() int64 { return r.st.src.loop.cfg.MaxMessage }

// OnOversize implements transport.OversizeHandler.
func (r *replay) OnOversize(frames [][]byte, limit int64) {
	st := r.st
	if _, seq, _, _, err := engine.ParseReplay(append(slices.Clip(frames), []byte{0})); err == nil && st.rep == r {
		st.noteOversize(limit)
		st.do(st.OnOversize(st.facts(), seq))
		st.settle()
	}
}

func (st *stream) noteOversize(limit int64) {
	st.oversized = st.src.remark("a batch exceeds --max-message (%d bytes), so its events are lost; raise the limit", limit)
}

// OnReply handles one reply.
func (r *replay) OnReply(frames [][]byte) {
	st, s := r.st, r.st.src
	if st.rep != r {
		return
	}
	r.stuck = true
	topic, seq, payload, end, err := engine.ParseReplay(frames)
	if err != nil {
		s.n.Malformed++
		s.fail("%v", err)
		return
	}
	if r.bytes == 0 {
		r.responded(r.asked)
	}
	s.markDirty()
	r.bytes, r.ended = r.bytes+int64(len(payload)), end
	before := st.Answer
	switch {
	case end:
		st.do(st.OnEnd(st.facts()))
	case len(frames) > 2 && !s.acceptsTopic(topic): // older engines send no topic
		st.onOtherTopic(topic)
	default:
		r.batch(seq, payload)
	}
	// Only progress buys time: a response that repeats itself must not hold back the live batches.
	if st.rep == r && st.Answer != before && st.Answer.Stage >= sequence.Begun {
		r.stuck, r.deadline = false, s.loop.tl.Now().Add(s.loop.cfg.ReplayTimeout)
	}
	st.settle()
}

func (r *replay) batch(seq uint64, payload []byte) {
	st, digest, cursor := r.st, xxh3.Hash(payload), r.st.Cursor
	st.answered = true
	step := st.Stream.OnReply(st.facts(), seq, digest)
	st.do(step)
	switch {
	case step.Fate == sequence.Proof && cursor.Inherited:
		st.seen.add(seq, digest)
		fallthrough
	case step.Fate == sequence.Proof:
		st.verify(seq, digest)
	case step.Fate == sequence.Apply:
		if !cursor.Set {
			st.depth.began(r.start, seq)
		}
		st.src.n.ReplayedBatches++
		st.process(seq, digest, payload, nil, true)
	}
	st.do(st.Merge(st.facts()))
}
