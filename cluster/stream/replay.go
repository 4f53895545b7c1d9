package stream

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/stream/internal/diagnose"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/transport"
)

// replay is one replay request and its response. Each request has its own socket, because replies do not
// identify their request. The loop's tick drives its timeouts.
type replay struct {
	measures bool // the request only checks that the engine still has batch start; see orphanReach

	st          *stream                // the replay is abandoned once st.rep differs from it
	sock        transport.ReplaySocket // nil if opening it failed
	err         error                  // from opening the socket or sending the request
	deadline    admission.Deadline     // restarted by every reply that makes progress
	requestedAt time.Time              // when the request was sent; before that, when the socket was opened
	start       uint64                 // first requested batch
	connCounts  connCounts             // the source's counts at opening; the response describes the engine run of that time
	turn        turn                   // see replayQueue
	bytes       int64                  // payload bytes received so far
	ended       bool                   // the end marker has arrived
	stuck       bool                   // the latest reply made no progress
	busy        bool                   // the engine has refused the request because of its load
}

// ReplayedBytes returns the payload bytes that this node has replayed while a stream joined, or caught up after a
// failover. Later replays do not count, because a slow node causes its gaps itself.
func (m *Manager) ReplayedBytes() uint64 { return m.replayedBytes.Load() }

// begin opens the replay request for the stream's phase.
func (st *stream) begin() {
	s := st.src
	l := s.loop
	r := &replay{
		measures:    st.measuresBuffer(),
		st:          st,
		start:       st.RequestFrom(),
		connCounts:  s.connCounts(),
		requestedAt: l.tl.Now(),
	}
	if r.measures {
		r.start -= min(r.start, orphanReach)
	}
	r.extend(r.requestedAt)
	st.rep = r
	s.n.Replays++
	if !st.Phase.Replays() && st.Phase != ingest.StreamFetching {
		s.n.Probes++
	}
	sock, err := s.kind.OpenReplay(s.replayEndpoint(st.rank), l.cfg.MaxMessage, r)
	switch {
	case err != nil:
		r.failed(err)
	case r.mustQueue():
		r.sock = sock
		r.turn = needsTurn
	default:
		r.sock = sock
		r.sendRequest()
	}
}

// mustQueue reports whether a new replay must wait for a turn in the loop's replayQueue, because its response may be
// large:
//
//   - A full replay waits, unless its endpoint did not respond last time.
//   - Any other replay waits if the node is behind, or if the engine may respond with a dump.
//   - A probe from the cursor never waits.
func (r *replay) mustQueue() bool {
	st := r.st
	responds := !st.Endpoint.Mute()
	full := st.Phase == ingest.StreamJoining || !st.Cursor.Set || r.start != st.Cursor.Seq && !r.measures
	switch {
	case responds && full:
		return true
	case !st.Phase.Replays():
		return false
	case st.src.loop.cfg.Admission.Pressure().Level != admission.Clear:
		return true
	}
	return st.src.kind.Dumps() && responds // the response may be a dump
}

// sendRequest sends the request and restarts the timeout.
func (r *replay) sendRequest() {
	l := r.st.src.loop
	r.requestedAt = l.tl.Now()
	r.extend(r.requestedAt)
	if err := r.sock.Request(r.start); err != nil {
		r.failed(err)
	}
}

// extend restarts the timeout. An engine with dumps gets a longer one, because it sends nothing while it builds a dump.
func (r *replay) extend(now time.Time) {
	timeout := r.st.src.loop.cfg.ReplayTimeout
	if r.st.src.kind.Dumps() {
		timeout = max(timeout, dumpTimeout)
	}
	r.deadline = admission.NewDeadline(now, timeout)
}

// failed records an error from opening the socket or sending the request. The caller may be inside stream.do, so failed
// only shortens the deadline, and a later tick ends the attempt.
func (r *replay) failed(err error) {
	s := r.st.src
	s.fail("replay from %s: %v", s.replayEndpoint(r.st.rank), err)
	var wait time.Duration
	if isShortage(err) {
		wait = s.loop.jitter(s.loop.cfg.RetryMin)
	}
	r.err = err
	r.deadline = admission.NewDeadline(s.loop.tl.Now(), wait)
}

// tick handles the replay's timeouts. They do not run while the replay waits for its turn, or while a dump arrives
// or is loaded.
func (r *replay) tick(now time.Time) {
	st := r.st
	l := st.src.loop
	if r.turn == waitsForTurn {
		return
	}
	if st.dumps.inProgress() {
		r.extend(now)
		st.dumps.noteLoading(now)
		if st.dumps.arrived() {
			return
		}
	}
	expired := r.deadline.Expired(now, r.excused(now))
	switch {
	case expired && isShortage(r.err):
		st.do(ingest.Step{Ask: true})
	case expired:
		r.expire()
	case r.turn == hasTurn && r.turnExpired(now):
		l.replays.release(r) // the replay continues, but a slow or silent engine must not block other replays
	}
}

// turnExpired reports whether the replay must give up its turn: its response has lasted for maxTurn, or has stalled for
// a quarter of ReplayTimeout.
func (r *replay) turnExpired(now time.Time) bool {
	if now.Sub(r.requestedAt) > maxTurn {
		return true
	}
	return r.deadline.Waited(now) > r.st.src.loop.cfg.ReplayTimeout/4 && r.sock.Idle()
}

// expire ends an attempt that has failed or stalled.
func (r *replay) expire() {
	st := r.st
	f := st.facts()
	fetching := st.Phase == ingest.StreamFetching
	if !st.Phase.Replays() && !fetching && st.Answer.Stage < ingest.ReplayBegun {
		st.src.n.ProbesSilent++
	}
	if f.Dumps && !r.stuck { // live batches have already waited for dumpTimeout, so there is no second attempt
		f.Attempts = 1
	}
	st.do(st.OnTimeout(f, r.err != nil))
	if fetching && !r.busy {
		st.dumps.fetchFailed()
	}
	st.settle()
}

// dropReplay abandons the open replay, if any.
func (st *stream) dropReplay() {
	r := st.rep
	st.rep = nil
	if r == nil {
		return
	}
	st.dumps.endRequest()
	if r.sock != nil {
		r.sock.Close()
		st.src.loop.replays.release(r)
	}
}

// OnConnect implements replayReceiver. A replay that needs a turn is queued only now, so that an unreachable engine
// never occupies one.
func (r *replay) OnConnect() {
	r.st.replayFailure = diagnose.Failure{}
	r.responded(r.requestedAt)
	if r.turn == needsTurn {
		r.st.src.loop.replays.wait(r)
	}
}

// OnConnectFailure implements replayReceiver.
func (r *replay) OnConnectFailure(err error) {
	if s := r.st.src; r.st.replayFailure.Note(err, errorKind(err), s.loop.tl.Now()) {
		s.markDirty()
	}
}

// OnDisconnect shortens the timeout, because the remaining replies will not arrive on this connection.
func (r *replay) OnDisconnect() {
	r.deadline.Shorten(r.st.src.loop.tl.Now(), r.st.src.loop.cfg.RetryMin)
}

// noteOversize records the warning about a live or replayed batch that exceeds Config.MaxMessage.
func (st *stream) noteOversize(limit int64) {
	st.oversized = st.src.message("a batch exceeds --max-message (%d bytes), so its events are lost; raise the limit", limit)
}

// OnReply implements replayReceiver.
func (r *replay) OnReply(reply replayReply) {
	st := r.st
	s := st.src
	switch {
	case st.rep != r:
	case reply.Type == replyMalformed:
		r.stuck = true
		s.n.Malformed++
		s.fail("%v", reply.Err)
	case reply.Type == replyBusy:
		r.stuck = true
		r.busy = true
		st.OnBusy()
		s.lastNote = s.message("%v", reply.Err)
	case reply.Cache != nil:
		st.dumps.receive(reply)
	case reply.Type == replyTooLarge:
		st.noteOversize(reply.Limit)
		st.do(st.OnOversize(st.facts(), reply.Seq))
		st.settle()
	default:
		r.receive(reply)
	}
}

// receive handles a batch, a dump or the end marker.
func (r *replay) receive(reply replayReply) {
	st := r.st
	s := st.src
	if r.bytes == 0 {
		r.responded(r.requestedAt)
	}
	s.markDirty()
	r.bytes += int64(len(reply.Payload))
	if st.Phase == ingest.StreamJoining || st.hasSlot((*slot).catchesUp) {
		s.loop.m.replayedBytes.Add(uint64(len(reply.Payload)))
	}
	r.ended = reply.Type == replyEnd
	r.stuck = true
	before := st.Answer
	switch {
	case r.ended:
		st.do(st.OnEnd(st.facts()))
	case reply.HasTopic && !s.acceptsTopic(reply.Topic):
		st.onOtherTopic(reply.Topic)
	case reply.Type == replyDump:
		r.dump(reply.rawBatch)
	default:
		r.batch(reply.rawBatch)
	}
	// Only progress extends the deadline: a response that repeats itself must not block the live batches.
	if st.rep == r && st.Answer != before && st.Answer.Stage >= ingest.ReplayBegun {
		r.stuck = false
		r.extend(s.loop.tl.Now())
	}
	st.settle()
}

// batch passes a replayed batch to the Sequencer. A new batch is applied. The batch at the cursor is only compared with
// its known digest, which proves that the engine has not restarted.
func (r *replay) batch(in rawBatch) {
	st := r.st
	seq := in.Seq
	digest := in.Digest
	cursor := st.Cursor
	beganLate := seq > r.start+1 // if this is the first reply; some publishers count from 1
	st.sawOwnTopic = true
	if r.measures {
		st.src.hand.shortBuffer = beganLate
	}
	step := st.Sequencer.OnReply(st.facts(), seq, digest)
	st.do(step)
	switch {
	case step.Fate == ingest.FateProof && cursor.Inherited:
		st.seen.Add(seq, digest)
		fallthrough
	case step.Fate == ingest.FateProof:
		st.verify(seq, digest)
	case step.Fate == ingest.FateApply:
		if !cursor.Set {
			st.oldest = 0
			if beganLate {
				st.oldest = seq
			}
		}
		st.src.n.ReplayedBatches++
		st.process(in, nil, true)
	}
	st.do(st.Merge(st.facts()))
}

// dump applies a reply that begins with a clear and then lists the engine's whole cache. It is one ordinary batch, so
// the slots keep their incarnations. A dump that arrives as a dump.Cache does not come here; it is loaded in pieces.
func (r *replay) dump(in rawBatch) {
	st := r.st
	step := st.OnDump(st.facts(), in.Seq, in.Digest)
	st.do(step)
	if step.Fate == ingest.FatePostpone {
		return
	}
	for _, sl := range st.slots { // inherited blocks need no proof, because the dump is at least as new
		if p := sl.adoption.proof; p.Set && p.Seq <= in.Seq {
			st.verify(p.Seq, p.Digest)
		}
	}
	st.dropHeldBefore(in.Seq + 1)
	if step.Fate == ingest.FateApply {
		st.src.n.ReplayedBatches++
		st.process(in, nil, true)
	}
}
