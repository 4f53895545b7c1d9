package ingest

import (
	"slices"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/sequence"
	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/engine"
)

// replay is one replay request and its response. Each request has its own socket, because replies do not
// identify their request. The loop's tick drives its timeouts, and only the loop goroutine uses it.
type replay struct {
	st          *stream                // the replay is abandoned once st.rep differs from it
	sock        transport.ReplaySocket // nil if opening it failed
	err         error                  // from opening the socket or sending the request
	deadline    time.Time              // extended by every reply that makes progress
	requestedAt time.Time              // when the request was sent; before that, when the socket was opened
	start       uint64                 // first requested batch
	connCounts  connCounts             // the source's counts at opening; the response describes the engine run of that time
	turn        turn                   // see turns
	bytes       int64                  // payload bytes received so far
	ended       bool                   // the end marker has arrived
	stuck       bool                   // the latest reply made no progress
}

// begin opens the replay request for the stream's phase. A full replay waits for its turn, unless its endpoint
// did not respond last time. On a node that is behind, every replay does.
func (st *stream) begin() {
	s, l := st.src, st.src.loop
	r := &replay{st: st, start: st.RequestFrom(), connCounts: s.connCounts(), requestedAt: l.tl.Now(), deadline: l.tl.Now().Add(l.cfg.ReplayTimeout)}
	st.rep = r
	s.n.Replays++
	if !st.Phase.Replays() {
		s.n.Probes++
	}
	sock, err := l.tl.OpenReplay(s.replayEndpoint(st.rank), r)
	switch {
	case err != nil:
		r.failed(err)
	case !st.Endpoint.Mute() && (st.Phase == sequence.Joining || !st.Cursor.Set || r.start != st.Cursor.Seq),
		st.Phase.Replays() && l.cfg.Admission.Level() != admission.Clear:
		r.sock, r.turn = sock, needsTurn
	default:
		r.sock = sock
		r.sendRequest()
	}
}

// sendRequest sends the request and restarts the timeout.
func (r *replay) sendRequest() {
	l := r.st.src.loop
	r.requestedAt = l.tl.Now()
	r.deadline = r.requestedAt.Add(l.cfg.ReplayTimeout)
	if err := r.sock.Request(r.start); err != nil {
		r.failed(err)
	}
}

// failed records an error and leaves its handling to a later tick, because the caller may be inside a step.
func (r *replay) failed(err error) {
	s := r.st.src
	s.fail("replay from %s: %v", s.replayEndpoint(r.st.rank), err)
	r.err, r.deadline = err, s.loop.tl.Now()
	if isShortage(err) {
		r.deadline = r.deadline.Add(s.loop.jitter(s.loop.cfg.RetryMin))
	}
}

// tick handles the replay's timeouts. They do not run while the replay waits for its turn.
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
	case r.turn == hasTurn && (now.Sub(r.requestedAt) > maxTurn || r.deadline.Sub(now) < timeout-timeout/4 && r.sock.Idle()):
		l.turns.release(r) // the replay continues, but a slow or silent engine must not block other replays
	}
}

// dropReplay abandons the open replay, if any.
func (st *stream) dropReplay() {
	r := st.rep
	st.rep = nil
	if r != nil && r.sock != nil {
		r.sock.Close()
		st.src.loop.turns.release(r)
	}
}

// OnConnect queues a full replay for its turn. Unreachable engines thus never occupy a turn.
func (r *replay) OnConnect() {
	r.responded(r.requestedAt)
	if r.turn == needsTurn {
		r.st.src.loop.turns.wait(r)
	}
}

// OnDisconnect shortens the timeout, because the remaining replies will not arrive on this connection.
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
		r.responded(r.requestedAt)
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
	// Only progress extends the deadline: a response that repeats itself must not block the live batches.
	if st.rep == r && st.Answer != before && st.Answer.Stage >= sequence.Begun {
		r.stuck, r.deadline = false, s.loop.tl.Now().Add(s.loop.cfg.ReplayTimeout)
	}
	st.settle()
}

// batch passes a replayed batch to package sequence, and applies it or uses it as proof.
func (r *replay) batch(seq uint64, payload []byte) {
	st, digest, cursor := r.st, xxh3.Hash(payload), r.st.Cursor
	st.sawOwnTopic = true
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
