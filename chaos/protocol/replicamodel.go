package protocol

import "fmt"

// Rules switches off rules of resync, dual write and commit. The zero value keeps all rules, and each field
// is a mutant.
type Rules struct {
	NoCatchUp         bool // step 4: the target is ready before it has all acknowledged batches
	StopAtCommit      bool // M5: the ingest node stops sending to the source when it applies the commit
	ReadyUncounted    bool // I5: acknowledgements do not wait for the ready target
	NoFence           bool // step 1: the dump request is not ordered with the frames
	NoBoot            bool // M3, Q4: the commit does not name the target's process
	NoAssignmentEpoch bool // L3: owners accept frames of an earlier assignment epoch
	ServeOn           bool // M5: the source keeps serving after it has applied the commit

	// The following apply only with Copy.Hold:
	HoldNothing    bool // batches between the fence and the dump are not buffered for the target
	FillLast       bool // the buffered batches are sent before the dump
	OverflowGoesOn bool // the resync continues after an overflow, without the dropped batches
	AnyDump        bool // a dump of an earlier fence is accepted for the latest one
	CountedLate    bool // acknowledgements wait for the target only once it is ready; safe by itself
	ReportUnacked  bool // the report does not wait until all sent batches are confirmed
}

// Copy models the creation of one replica: the resync from the source A to the target B, dual write, report
// and commit. A, B, the ingest node and the router each apply the log at their own pace, and the router runs
// one query. Every step of the table in doc.go is a transition.
type Copy struct {
	Rules   Rules
	Batches uint8 // at most 3
	Others  bool  // the engine also publishes batches about other blocks
	Restart bool  // B restarts once, empty
	Crash   bool  // the ingest node dies once and its stream fails over
	// Hold selects the production protocol, which does not pause the stream. Batches after the fence are
	// buffered for the target. Acknowledgements wait for the target from the dump on, and the report
	// waits for all sent batches.
	Hold bool
	Room uint8 // with Hold, the buffer size in batches; an overflow restarts the resync
}

// Entries of the Raft log.
const (
	begun     = 1
	committed = 2
)

// Modes of the ingest node.
const (
	single = 0 // sends only to A
	fenced = 1 // waits for the dump
	dual   = 2 // sends to A and B
)

// copyState is one state of the Copy model. Flags are uint8, with 1 for true.
type copyState struct {
	stream       stream
	raw          uint8 // batches received but not forwarded, while the stream is paused
	a            owner // the source
	b            owner // the target
	mode, epoch  uint8 // the ingest node's mode and assignment epoch
	ready, gone  uint8 // B is reported ready; the ingest node has stopped sending to A
	token, fence uint8 // the ID of the last fence; the number of batches before it
	tries        uint8 // number of fences sent with Hold
	toA, toB     link
	dump         dump
	ack          struct{ some, epoch, boot uint8 } // B's confirmation of the resync, if some is 1
	log          uint8                             // the last committed entry
	applied      [4]uint8                          // the last applied entry, by actor
	boot         uint8                             // 1 + the boot ID in the report
	query        query
	restarts     uint8 // remaining restarts of B
	crashes      uint8 // remaining crashes of the ingest node
	stopped      uint8 // the ingest node knows that A has applied the commit
	ackA, ackB   uint8 // cursors that the owners have confirmed to the ingest node
	acknowledged uint8 // number of acknowledged batches
}

// owner is a node's replica. value is 1 if it holds the block, cursor counts the applied batches, and open
// is 1 if the replica is in sync.
type owner struct{ value, cursor, epoch, open, boot uint8 }

const (
	atA = iota
	atB
	atIngest
	atRouter
)

var actors = [...]string{"A", "B", "ingest", "router"}

// Start implements Model.
func (c Copy) Start() copyState {
	s := copyState{}
	if c.Restart {
		s.restarts = 1
	}
	if c.Crash {
		s.crashes = 1
	}
	return s
}

// Check implements Model.
func (c Copy) Check(s copyState) Fault {
	if f := s.query.check(s.stream); f != None {
		return f
	}
	if s.mode == dual && s.ready == 1 && s.toA.n == 0 && s.toB.n == 0 && s.raw == 0 && s.b.open == 1 && s.stream.n > 0 &&
		s.b.value != s.stream.last() {
		return Parity
	}
	return None
}

// Steps implements Model.
func (c Copy) Steps(s copyState, emit func(string, copyState)) {
	to := func(step string, change func(n *copyState)) {
		n := s
		change(&n)
		c.acknowledge(&n)
		emit(step, n)
	}
	c.engine(s, to)
	c.logSteps(s, to)
	c.ingest(s, to)
	c.source(s, to)
	c.target(s, to)
	c.faults(s, to)
	c.reads(s, to)
}

type step = func(string, func(*copyState))

// acknowledge advances the number of acknowledged batches (I5). It never decreases.
func (c Copy) acknowledge(s *copyState) {
	least := s.stream.n - s.raw
	if s.gone == 0 {
		least = min(least, s.ackA)
	}
	counts := s.mode == dual && s.ready == 1 && !c.Rules.ReadyUncounted
	if c.Hold && s.mode == dual && !c.Rules.CountedLate {
		counts = true
	}
	if counts || s.gone == 1 {
		least = min(least, s.ackB)
	}
	s.acknowledged = max(s.acknowledged, least)
}

// engine emits the steps in which the engine publishes a batch.
func (c Copy) engine(s copyState, to step) {
	if s.stream.n == c.Batches {
		return
	}
	for action, what := range actions {
		op := uint8(action)
		if op == others && !c.Others {
			continue
		}
		if s.mode == fenced && !c.Hold {
			to("engine "+what+", batch waits (step 1)", func(n *copyState) {
				n.stream = n.stream.publish(op)
				n.raw++
			})
			continue
		}
		to("engine "+what, func(n *copyState) {
			m := opMessage(n.epoch, n.stream.n)
			n.stream = n.stream.publish(op)
			if n.gone == 0 {
				n.toA = n.toA.send(m)
			}
			if n.mode == dual || n.gone == 1 {
				n.toB = n.toB.send(m)
			}
			if n.mode == fenced && n.stream.n-n.fence > c.Room { // overflow: the resync starts over later
				if n.mode = single; c.Rules.OverflowGoesOn {
					n.mode, n.fence = fenced, n.stream.n
				}
			}
		})
	}
}

func (c Copy) logSteps(s copyState, to step) {
	if s.log == 0 {
		to("log: begin (M2)", func(n *copyState) { n.log = begun })
	}
	if s.mode == dual && s.ready == 1 && s.log == begun && (c.Rules.NoBoot || s.boot == s.b.boot+1) {
		to("log: commit (M3)", func(n *copyState) { n.log = committed })
	}
	for actor, at := range s.applied {
		if at < s.log {
			to(actors[actor]+fmt.Sprintf(" applies entry %d", at+1), func(n *copyState) { n.applied[actor]++ })
		}
	}
}

func (c Copy) ingest(s copyState, to step) {
	if s.applied[atIngest] >= begun && s.mode == single && s.log < committed {
		switch {
		case c.Rules.NoFence:
			if s.dump.some == 0 {
				to("ingest asks for a dump beside the stream", func(n *copyState) {
					n.mode, n.ready, n.gone = fenced, 0, 0
					n.fence = n.stream.n
					n.dump = dump{1, n.epoch, n.token, n.a.value, n.a.cursor}
				})
			}
		case !c.Hold || s.tries < 2:
			to("ingest sends the fence (step 1)", func(n *copyState) {
				n.mode, n.ready, n.gone = fenced, 0, 0
				if c.Hold {
					n.token++
					n.tries++
				}
				n.fence = n.stream.n
				n.toA = n.toA.send(fenceMessage(n.epoch, n.token))
			})
		}
	}
	if s.dump.some == 1 {
		c.dumpArrives(s, to)
	}
	if s.ack.some == 1 {
		c.ackArrives(s, to)
	}
	if s.mode == dual && s.applied[atIngest] == committed && s.gone == 0 && s.ready == 1 && (c.Rules.StopAtCommit || s.stopped == 1) {
		to("ingest stops sending to A (M5)", func(n *copyState) { n.gone = 1 })
	}
	if s.applied[atA] == committed && s.stopped == 0 {
		to("ingest hears that A serves no more (M5)", func(n *copyState) { n.stopped = 1 })
	}
	if s.ackA < s.a.cursor {
		to("ingest hears A's ack (L2)", func(n *copyState) { n.ackA = n.a.cursor })
	}
	if s.mode == dual && s.ackB < s.b.cursor && s.b.open == 1 {
		to("ingest hears B's ack (L2)", func(n *copyState) { n.ackB = n.b.cursor })
	}
}

func (c Copy) dumpArrives(s copyState, to step) {
	d := s.dump
	if s.mode != fenced || d.epoch != s.epoch || d.token != s.token && !c.Rules.AnyDump {
		to("ingest drops a dump that it does not wait for", func(n *copyState) { n.dump = dump{} })
		return
	}
	to("ingest fills B and goes on with both (step 3)", func(n *copyState) {
		n.dump, n.mode = dump{}, dual
		resync := resyncMessage(n.epoch, d.value, 0, d.cursor)
		if !c.Hold {
			n.toA = n.toA.ops(n.epoch, n.stream.n-n.raw, n.stream.n)
			n.toB = n.toB.send(resync).ops(n.epoch, n.stream.n-n.raw, n.stream.n)
			n.raw = 0
			return
		}
		from := n.fence
		if c.Rules.HoldNothing {
			from = n.stream.n
		}
		if c.Rules.FillLast {
			n.toB = n.toB.ops(n.epoch, from, n.stream.n).send(resync)
		} else {
			n.toB = n.toB.send(resync).ops(n.epoch, from, n.stream.n)
		}
	})
}

// ackArrives handles B's confirmation of the resync. B must also catch up to be ready (step 4).
func (c Copy) ackArrives(s copyState, to step) {
	if s.ack.epoch != s.epoch || s.mode != dual {
		to("ingest drops an ack of another assignment epoch", func(n *copyState) { n.ack.some, n.ack.epoch, n.ack.boot = 0, 0, 0 })
		return
	}
	reached := s.ackB >= s.ackA || c.Rules.NoCatchUp
	if c.Hold {
		reached = s.ackB == s.stream.n || c.Rules.ReportUnacked
	}
	if reached {
		to("ingest reports B ready (step 4, M3)", func(n *copyState) {
			n.ready, n.boot = 1, n.ack.boot+1
			n.ack.some, n.ack.epoch, n.ack.boot = 0, 0, 0
		})
	}
}

func (c Copy) source(s copyState, to step) {
	if s.toA.n == 0 {
		return
	}
	m, rest := s.toA.receive()
	switch {
	case m.kind() == kindFence:
		to("A dumps at the fence (step 2)", func(n *copyState) {
			n.toA, n.dump = rest, dump{1, m.epoch(), m.token(), n.a.value, n.a.cursor}
		})
	case m.epoch() < s.a.epoch && !c.Rules.NoAssignmentEpoch:
		to("A refuses an earlier assignment epoch (L3)", func(n *copyState) { n.toA = rest })
	default:
		to("A applies", func(n *copyState) {
			n.toA = rest
			n.a.value, n.a.cursor, n.a.epoch = n.stream.after(m.index(), n.a.value), max(n.a.cursor, m.index()+1), max(n.a.epoch, m.epoch())
		})
	}
}

func (c Copy) target(s copyState, to step) {
	if s.toB.n == 0 {
		return
	}
	m, rest := s.toB.receive()
	switch {
	case m.epoch() < s.b.epoch && !c.Rules.NoAssignmentEpoch:
		to("B refuses an earlier assignment epoch (L3)", func(n *copyState) { n.toB = rest })
	case m.kind() == kindResync:
		to("B is filled and open, and acks (step 3)", func(n *copyState) {
			n.toB, n.b = rest, owner{m.value(), m.cursor(), m.epoch(), 1, n.b.boot}
			n.ack.some, n.ack.epoch, n.ack.boot = 1, m.epoch(), n.b.boot
		})
	case s.b.open == 0:
		to("B ignores a frame for a copy that is not open (L3)", func(n *copyState) { n.toB = rest })
	default:
		to("B applies", func(n *copyState) {
			n.toB = rest
			n.b.value, n.b.cursor, n.b.epoch = n.stream.after(m.index(), n.b.value), max(n.b.cursor, m.index()+1), max(n.b.epoch, m.epoch())
		})
	}
}

func (c Copy) faults(s copyState, to step) {
	if s.restarts > 0 && s.log < committed {
		to("B restarts, empty (L2: a new boot id)", func(n *copyState) {
			n.restarts = 0
			n.b = owner{epoch: n.b.epoch, boot: n.b.boot + 1}
			n.toB, n.ackB = link{}, 0
			n.ack.some, n.ack.epoch, n.ack.boot = 0, 0, 0
			if !c.Rules.NoBoot && n.mode == dual {
				n.mode, n.ready, n.gone = single, 0, 0
			}
		})
	}
	if s.crashes > 0 && s.log < committed && (s.mode != single || s.stream.n > 0) {
		to("the ingest dies, another takes over from A (T1, T2)", func(n *copyState) {
			n.crashes = 0
			n.epoch++
			n.a.epoch = n.epoch
			n.mode, n.ready, n.gone, n.raw = single, 0, 0, 0
			n.toA = n.toA.ops(n.epoch, n.a.cursor, n.stream.n)
			n.dump, n.ackB, n.ackA = dump{}, 0, min(n.ackA, n.a.cursor)
			n.ack.some, n.ack.epoch, n.ack.boot = 0, 0, 0
		})
	}
}

func (c Copy) reads(s copyState, to step) {
	switch s.query.phase {
	case 0:
		to("a query is asked", func(n *copyState) { n.query = query{started, n.acknowledged, 0} })
	case started:
		switch {
		case s.applied[atRouter] < committed:
			if s.applied[atA] < committed || c.Rules.ServeOn { // otherwise A rejects the read, which is retried (M5, Q2)
				to("the query reads A", func(n *copyState) { n.query.phase, n.query.got = responded, n.a.value })
			}
		case s.applied[atB] == committed && (s.b.open == 1 || c.Rules.NoBoot): // Q2, Q4
			to("the query reads B", func(n *copyState) { n.query.phase, n.query.got = responded, n.b.value })
		}
	case responded:
		to("the query is checked", func(n *copyState) { n.query = query{phase: checked} })
	}
}
