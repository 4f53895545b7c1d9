package ingest

import "fmt"

// maxBatches limits the batches of one engine run. maxQueue fits a response, its end marker and duplicates.
const maxBatches, maxQueue = 4, 8

type kind uint8

const (
	whole kind = iota
	oversized
	garbage // it cannot be decoded
	marker  // the end of a response
	closed  // the end of the subscription's connection
	cache   // a dump has arrived
	firstPiece
	lastPiece
)

type message struct {
	kind           kind
	run, seq       uint8
	back, overflow bool // set only while it is buffered
}

func (m message) digest() uint64 { return uint64(m.run) << 16 }

type queue struct {
	items [maxQueue]message
	n     uint8
}

func (q *queue) insert(i uint8, m message) {
	copy(q.items[i+1:], q.items[i:])
	q.items[i] = m
	q.n++
}

func (q *queue) push(m message) { q.insert(q.n, m) }

func (q *queue) remove(i uint8) message {
	m := q.items[i]
	copy(q.items[i:], q.items[i+1:])
	q.n--
	q.items[q.n] = message{}
	return m
}

// world is the explored state: an engine, the network, a Stream, and a caller that acts like package stream.
type world struct {
	// The engine. Its replay buffer has the batches in [oldest, next).
	run, oldest, next uint8
	kinds             [maxBatches]kind
	silent            bool // its replay endpoint does not respond
	reachable         bool // the subscription has a connection, as the engine sees it

	live, replies queue
	request       OptionalSeq // sent, and not yet seen by the engine

	Sequencer
	held    queue
	hurried bool
	// The slot holds the batches from lowest to the cursor; runs has the run of each.
	lowest uint8
	runs   [maxBatches]uint8

	// For the checks: which batches of the current run the slot has lost, and whether a loss was reported.
	dropped  [maxBatches]bool
	reported bool
	inexact  bool // it has skipped a batch, or has only a part of a dump
	// A known limitation: before the disconnection is noticed, a new run may respond to a request that skips
	// a loss of the old run. The stream then begins late, at batch hidden.
	connectedRun, hidden uint8
	lostReplies          uint8
	spent                uint8 // faults injected so far
}

type transitionSet [len(streamTransitions)][StreamProving + 1]bool

// model runs a world under a scenario, and records the transitions that it takes.
type model struct {
	world
	*scenario
	taken *transitionSet
	err   error
}

func (m *model) fail(format string, args ...any) { m.err = fmt.Errorf(format, args...) }

func (m *model) facts() StreamFacts {
	front := m.held.items[0]
	return StreamFacts{Endpoint: !m.noEndpoint, Dumps: m.dumps, Attempts: 2, Hurried: m.hurried, Held: OptionalSeq{m.held.n > 0, uint64(front.seq)}, Overflowed: front.overflow}
}

// do decides and carries out one step.
func (m *model) do(decide func(StreamFacts) Step) Step {
	before := m.Sequencer
	step := decide(m.facts())
	m.taken[step.Event][before.Phase] = true
	if step.Event != 0 || step.Ask {
		m.request, m.replies = OptionalSeq{}, queue{}
	}
	if step.Ask {
		m.request = OptionalSeq{true, min(m.RequestFrom(), maxBatches)}
	}
	if step.Why == "" {
		if step.Failed && step.Event == 0 {
			m.fail("the failure %v left the stream %v", step.Failure, m.Phase)
		}
		return step
	}
	for seq := m.lowest; before.Cursor.Set && uint64(seq) <= before.Cursor.Seq; seq++ {
		m.dropped[seq] = m.dropped[seq] || m.runs[seq] == m.run
	}
	if step.Cause == CauseRestart && m.run == 0 && !m.repeats && m.oldest < m.next {
		m.fail("a restart that did not happen: %s", step.Why)
	}
	if m.spent == 0 {
		m.fail("cleared without a fault: %s", step.Why)
	}
	m.reported = m.reported || step.Cause != CauseRefill
	m.lowest, m.runs, m.hurried = 0, [maxBatches]uint8{}, true
	for m.held.n > 0 && uint64(m.held.items[0].seq) < step.Next && !m.held.items[0].back {
		m.held.remove(0)
	}
	if step.Resubscribe {
		m.held, m.live, m.reachable = queue{}, queue{}, false
	} else {
		m.start()
	}
	return step
}

func (m *model) become(e StreamEvent) { m.do(func(StreamFacts) Step { return m.Become(e) }) }
func (m *model) start()               { m.do(func(f StreamFacts) Step { return m.Start(f, false) }) }

func (m *model) connect() {
	m.reachable, m.connectedRun = true, m.run
	if m.Broken {
		m.do(m.OnReconnect)
	} else {
		m.start()
	}
}

func (m *model) apply(b message, live bool) {
	switch seq := uint64(b.seq); {
	case b.kind == garbage:
		m.do(func(f StreamFacts) Step { return m.OnUnreadable(f, seq, live) })
		return
	case !m.Cursor.Set:
		m.lowest = b.seq
	case m.dumps && seq > m.Cursor.Seq+1:
		m.inexact = true
	case seq != m.Cursor.Seq+1:
		m.fail("batch %d was applied after %d", seq, m.Cursor.Seq)
	}
	m.runs[b.seq] = b.run
	m.Advance(uint64(b.seq), b.digest())
}

func (m *model) deliverLive() {
	b := m.live.remove(0)
	if b.kind == closed {
		m.do(func(StreamFacts) Step { return m.OnDisconnect(m.Cursor.Set) })
		m.held = queue{}
		return
	}
	if b.back = m.Arrive(uint64(b.seq)); b.back {
		m.held = queue{}
	}
	if m.Phase == StreamProbing {
		m.become(EventDismissed)
	}
	if m.held.n == 2 {
		b.back, b.overflow = m.held.items[0].back, true
		m.held = queue{}
	}
	m.held.push(b)
	m.do(m.Merge)
}

func (m *model) deliverReply() {
	switch b := m.replies.remove(0); b.kind {
	case cache:
		if m.OnCache(uint64(b.seq)) {
			m.replies.push(message{kind: firstPiece, seq: b.seq})
		} else if step := m.do(func(f StreamFacts) Step { return m.OnDump(f, uint64(b.seq), 0) }); step.Event == 0 && !step.Ask {
			m.do(m.OnEnd)
		}
	case firstPiece:
		if m.Cursor.Seq > uint64(b.seq) && (m.inexact || m.lowest > b.seq+1) { // the applied batches may not continue it
			m.become(EventDismissed)
			return
		}
		m.OnLoad(max(m.Cursor.Seq, uint64(b.seq)), 0)
		m.inexact, m.lowest = true, 0
		m.replies.push(message{kind: lastPiece})
	case lastPiece:
		m.inexact = false
		m.do(m.OnLoaded)
	case marker:
		m.do(m.OnEnd)
	case oversized:
		m.do(func(f StreamFacts) Step { return m.OnOversize(f, uint64(b.seq)) })
	default:
		if m.do(func(f StreamFacts) Step { return m.OnReply(f, uint64(b.seq), b.digest()) }).Fate == FateApply {
			m.apply(b, false)
		}
		m.do(m.Merge)
	}
}

// settle processes the buffered batches.
func (m *model) settle() {
	for round := 0; m.Phase.Current() && m.held.n > 0; round++ {
		if round > 4*maxQueue {
			m.fail("a batch is judged again and again")
			return
		}
		b := m.held.remove(0)
		known := b.seq >= m.lowest && !m.forgets
		step := m.do(func(f StreamFacts) Step {
			return m.OnBatch(f, LiveBatch{Seq: uint64(b.seq), Back: b.back, Repeated: m.dumps || known && m.runs[b.seq] == b.run, Overtaken: !known})
		})
		switch b.back = false; step.Fate {
		case FateApply:
			m.apply(b, true)
		case FatePostpone:
			m.held.insert(0, b)
		}
	}
}

// publish adds a batch to the engine's buffer, and sends it unless it is lost.
func (m *model) publish(k kind, lost bool) {
	m.kinds[m.next] = k
	switch {
	case lost || !m.reachable:
	case k == oversized:
		m.disconnect()
	default:
		m.live.push(message{kind: k, run: m.run, seq: m.next})
	}
	m.next++
}

func (m *model) disconnect() {
	if m.reachable {
		m.live.push(message{kind: closed})
	}
	m.reachable = false
}

func (m *model) restart() {
	m.disconnect()
	m.run++
	m.oldest, m.next, m.kinds, m.dropped, m.reported = 0, 0, [maxBatches]kind{}, [maxBatches]bool{}, false
}

func (m *model) respond() {
	if m.dumps && m.next > 0 && uint8(m.request.Seq) < max(m.oldest, 1) {
		m.replies.push(message{kind: cache, seq: m.next - 1})
		m.request = OptionalSeq{}
		return
	}
	if m.run != m.connectedRun && !m.Cursor.Set && !m.pings() {
		m.hidden = uint8(m.request.Seq)
	}
	for seq := max(uint8(m.request.Seq), m.oldest); seq < m.next; seq++ {
		m.replies.push(message{kind: m.kinds[seq], run: m.run, seq: seq})
	}
	m.replies.push(message{kind: marker})
	m.request = OptionalSeq{}
}

func (m *model) timeout() {
	m.hurried = false
	m.do(func(f StreamFacts) Step { return m.OnTimeout(f, false) })
}
