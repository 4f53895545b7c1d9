package transfer

import (
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer/ingest"
)

// node is an ingest node with one source of one slot.
type node struct {
	view               logID
	source             SourcePhase
	slot               ingest.SlotPhase
	incarnation, epoch uint8 // 0 = it does not have the source
	cursor             batch // the latest that it applied, or the proof of an unproved slot
	released           batch // where it froze

	subscribed, connected bool
	reconnected           bool // it has lost a connection
	broken                bool // it has lost a connection since the cursor's batch
	// The subscription has received published[:read], of which those from held on are buffered.
	held, read uint8
	previous   batch // received last on this connection
	restarted  bool  // the buffer begins where the sequence went back

	continues bool // the stream has decided where it resumes
	provable  bool // the released batch was in the buffer, so the overlap could prove the run
	retired   bool // the successor has ended the incarnation, and the exploration ends

	holds    [2]Hold // by owner
	holdView logID   // the view in which their leases began to run
}

var nodeSteps = [2][6]string{
	{"a applies a Raft entry", "a skips to the latest view", "a connects", "a receives a batch", "a polls", "a proposes"},
	{"b applies a Raft entry", "b skips to the latest view", "b connects", "b receives a batch", "b polls", "b proposes"},
}

func (n *node) unread(w *world) bool { return n.connected && n.read < w.count }

func (w *world) drained() bool { return !w.nodes[a].unread(w) && !w.nodes[b].unread(w) }

func (n *node) become(e SlotEvent) { n.slot, _ = e.After(n.slot) }

func (n *node) move(e SourceEvent) { n.source, _ = n.source.Next(e) }

func (n *node) disconnect() {
	if n.connected {
		n.connected, n.reconnected, n.broken = false, true, n.cursor.run != 0
		n.held, n.read, n.previous, n.restarted = 0, 0, batch{}, false
	}
}

func (m *model) nodeSteps(w *world, try stepper) {
	for i := range w.nodes {
		n, names := &w.nodes[i], &nodeSteps[i]
		try(names[0], n.view != w.log, func(w *world) { m.follow(w, i, m.raft.after(n.view, w.log)) })
		try(names[1], n.view != w.log && i == b, func(w *world) { m.follow(w, i, w.log) })
		try(names[2], n.subscribed && !n.connected, func(w *world) { m.connect(w, i) })
		try(names[3], n.unread(w), func(w *world) { m.receive(w, i) })
		try(names[4], n.source != Steady, func(w *world) { m.poll(w, i) })
		try(names[5], n.incarnation != 0, func(w *world) {
			incarnation, epoch := uint64(n.incarnation), uint64(n.epoch)
			if n.slot.Proposes() {
				w.log = m.raft.commit(w.log, command{newIncarnation: state.NewIncarnation{Worker: "w", Incarnation: incarnation, AssignmentEpoch: epoch}})
			} else if n.slot == ingest.SlotActive && n.connected && w.applied(i) {
				w.log = m.raft.commit(w.log, command{caughtUp: state.CaughtUp{Worker: "w", Incarnation: incarnation, AssignmentEpoch: epoch}})
			}
		})
	}
}

func (m *model) connect(w *world, i int) {
	n := &w.nodes[i]
	n.connected, n.held, n.read = true, w.count, w.count
	m.pump(w, i)
}

func (m *model) receive(w *world, i int) {
	n := &w.nodes[i]
	next := w.published[n.read]
	if n.previous.run != 0 && next.seq <= n.previous.seq {
		n.held, n.restarted = n.read, true
	}
	n.read, n.previous = n.read+1, next
	m.pump(w, i)
}

// follow is stream.Manager.Follow.
func (m *model) follow(w *world, i int, id logID) {
	n, before, v, name := &w.nodes[i], m.view(w.nodes[i].view), m.view(id), string(rune('a'+i))
	mine, h := v.Node == name, v.Handover
	standby := n.epoch == 0 && n.subscribed && h.ID == before.Handover.ID
	if !standby && (!mine || uint64(n.epoch) != v.AssignmentEpoch) {
		*n = node{subscribed: mine || h.To == name, holds: n.holds, holdView: n.holdView}
	}
	if n.view = id; !n.subscribed {
		return
	}
	if h.ID != before.Handover.ID {
		n.move(Closed)
	}
	n.move(n.source.Observe(h, h.To == name))
	if !mine {
		return
	}
	switch n.epoch = uint8(v.AssignmentEpoch); {
	case uint64(n.incarnation) == v.incarnation:
	case v.incarnation >= v.AssignmentEpoch:
		m.begin(w, i, v.incarnation)
	default:
		n.incarnation = uint8(v.incarnation)
		n.become(Inherited)
	}
	m.pump(w, i)
}

func (m *model) begin(w *world, i int, incarnation uint64) {
	n := &w.nodes[i]
	n.incarnation, n.cursor, n.continues = uint8(incarnation), batch{}, false
	n.become(Begun)
	for o := range w.owners {
		w.send(i, o, message{kind: open})
	}
}

func (m *model) poll(w *world, i int) {
	n := &w.nodes[i]
	v := m.view(n.view)
	for {
		p := Progress{
			Connected: n.connected, Settled: true, Quiet: w.drained(), Ready: true, Continuable: true,
			Live:    n.connected && !n.broken && n.held == n.read,
			Waiting: n.slot.HoldsStream() || n.connected && n.source == Lagging,
			Busy:    !n.slot.Writes() || v.catchingUp, Stranded: n.slot == ingest.SlotStranded, Applied: w.applied(i), Cursor: n.cursor.position(),
		}
		if n.source == Frozen {
			p.Cursor = n.released.position()
		}
		if n.held < n.read {
			p.First = state.Position{Set: true, Sequence: uint64(w.published[n.held].seq)}
		}
		act := n.source.Poll(v.Handover, p)
		if act.Step != 0 {
			w.log = m.raft.commit(w.log, command{step: state.AdvanceHandover{Source: m.raft.source, AssignmentEpoch: v.AssignmentEpoch, ID: v.Handover.ID, Step: act.Step, Position: act.At}})
		}
		if !act.Moves {
			return
		}
		if n.move(act.Event); n.source == Frozen && n.connected {
			n.released = n.cursor
		}
	}
}

// pump is the stream: it applies the buffered batches as far as the phases allow.
func (m *model) pump(w *world, i int) {
	n := &w.nodes[i]
	if n.incarnation == 0 || !n.connected || n.source.Buffers() || !n.slot.Writes() || n.source.Compares() && !m.splice(w, i) {
		return
	}
	if n.slot == ingest.SlotUnproved || n.broken {
		if !m.replay || n.cursor.run != w.next.run {
			m.end(w, i)
			return
		}
		n.become(Proved)
		n.broken, n.continues = false, false
	}
	if !n.continues && m.replay {
		for _, old := range w.published[:w.count] {
			if old.run == w.next.run && (n.cursor.run == 0 || old.seq > n.cursor.seq) {
				w.write(i, old)
			}
		}
	}
	for n.continues = true; n.held < n.read; n.held, n.restarted = n.held+1, false {
		switch next := w.published[n.held]; {
		case n.cursor.run == 0, next.seq == n.cursor.seq+1 && !n.restarted:
			w.write(i, next)
		case next.run != n.cursor.run || next.seq > n.cursor.seq:
			m.end(w, i)
			return
		}
	}
}

// splice reports whether the stream may continue.
func (m *model) splice(w *world, i int) bool {
	n := &w.nodes[i]
	at := m.view(n.view).Handover.Position
	o := Overlap{Restarted: n.restarted, Reconnected: n.reconnected, OwnersAgree: n.slot == ingest.SlotUnproved && n.cursor.position() == at}
	for _, held := range w.published[n.held:n.read] {
		o.Add(held.position(), at)
	}
	outcome := n.source.Splice(o)
	for outcome != SpliceRestart && n.held < n.read && uint64(w.published[n.held].seq) < at.Sequence {
		n.held++
	}
	if n.restarted, n.provable = false, o.Same && o.OwnersAgree; outcome == SpliceWait {
		n.move(Lagged)
		return false
	}
	if n.move(Compared); outcome == SpliceContinue {
		n.become(Proved)
		n.continues = true
	}
	return true
}

// end ends the incarnation. Its engine run must be over, unless nothing could have proved the run.
func (m *model) end(w *world, i int) {
	n := &w.nodes[i]
	unprovable := !m.replay && n.slot == ingest.SlotUnproved && !n.provable && (w.next.run == 2 || m.partition || m.timeout)
	if n.cursor.run == w.next.run && !unprovable {
		w.fault = needlessEnd
	}
	n.become(Disproved)
	n.become(Ended)
	n.cursor, n.broken, n.restarted, n.retired = batch{}, false, false, i == b
}

func (w *world) write(i int, next batch) {
	n := &w.nodes[i]
	if n.cursor.run != 0 && next != (batch{n.cursor.run, n.cursor.seq + 1}) {
		w.fault = brokenRun
	}
	n.cursor = next
	for o := range w.owners {
		if w.owners[o].links[i].carried {
			w.send(i, o, message{kind: frame, batch: next})
		}
	}
}
