package transfer

import "github.com/kvcluster/kvcluster/indexer/ingest"

// owner has one replica of the slot.
type owner struct {
	view logID
	gate Gate
	// The replica. One that is whole but not in sync may be adopted in a failover, and is not read.
	whole, inSync bool
	epoch         uint8
	carrier       uint8 // the ingest node whose session writes it
	applied       batch
	links         [2]link // by ingest node
}

// link is the session from an ingest node to an owner.
type link struct {
	queue   [7]message
	down    bool // the sender does not wait for it
	silent  bool // the owner does not trust it, until it has applied what was delayed
	carried bool // the sender considers the replica in sync
}

type messageKind uint8

const (
	open messageKind = iota + 1
	frame
	carry
	closeReplica // the beginning of a resync, and its close
)

type message struct {
	kind               messageKind
	incarnation, epoch uint8
	batch              batch // of a frame, or the applied position that a carry expects
}

const lease = 1 // a hold's clock stays at 0 until the lease has passed

var ownerSteps = [2][4]string{
	{"x applies a message of a", "x applies a message of b", "x applies a Raft entry", "the lease of x runs out"},
	{"y applies a message of a", "y applies a message of b", "y applies a Raft entry", "the lease of y runs out"},
}

func (m *model) ownerSteps(w *world, try stepper) {
	for o := range w.owners {
		names := &ownerSteps[o]
		for i, l := range w.owners[o].links {
			try(names[i], !l.down && l.queue[0].kind != 0, func(w *world) { w.deliver(i, o) })
		}
		try(names[2], w.owners[o].view != w.log, func(w *world) { m.advance(w, o) })
		h := w.nodes[b].holds[o]
		try(names[3], h != Hold{} && !h.Handover, func(w *world) {
			for m.raft.logs[w.owners[o].view].index < m.raft.logs[w.nodes[b].holdView].index {
				m.advance(w, o) // until then it has no lease, and serves no unmarked read
			}
			w.nodes[b].holds[o] = h.Next(false, false, lease, lease)
		})
	}
	try("x is cut off", m.partition && !w.wasPartitioned, func(w *world) {
		w.wasPartitioned = true
		for i := range w.nodes {
			w.owners[x].links[i].down, w.owners[x].links[i].silent = true, true
		}
	})
	for i, name := range []string{"the link from a to x heals", "the link from b to x heals"} {
		try(name, w.owners[x].links[i].down, func(w *world) {
			l := &w.owners[x].links[i]
			l.down, l.silent = false, l.queue[0].kind != 0
		})
	}
	adopting := w.nodes[b].slot == ingest.SlotAdopting
	try("b adopts", adopting, func(w *world) { m.adopt(w, true) })
	try("b adopts, and takes x for dead", adopting && w.wasPartitioned, func(w *world) { m.adopt(w, false) })
}

// catchUp takes the steps that the model does not delay.
func (m *model) catchUp(w *world) {
	for i := range w.nodes {
		if n := &w.nodes[i]; m.promptEngine && n.subscribed && !n.connected {
			m.connect(w, i)
		}
		for m.promptEngine && w.nodes[i].unread(w) {
			m.receive(w, i)
		}
	}
	for o := m.lagging; o < len(w.owners); o++ {
		for i := range w.nodes {
			for w.owners[o].links[i].queue[0].kind != 0 {
				w.deliver(i, o)
			}
		}
		for w.owners[o].view != w.log {
			m.advance(w, o)
		}
	}
}

func (m *model) advance(w *world, i int) {
	o := &w.owners[i]
	o.view = m.raft.after(o.view, w.log)
	v := m.view(o.view)
	o.gate = o.gate.Fenced(FenceOf(v.Assignment, v.incarnation))
}

func (w *world) send(from, to int, msg message) {
	l := &w.owners[to].links[from]
	msg.incarnation, msg.epoch = w.nodes[from].incarnation, w.nodes[from].epoch
	l.carried = msg.kind != closeReplica
	i := 0
	for l.queue[i].kind != 0 {
		i++
	}
	l.queue[i] = msg
}

func (o *owner) admit(kind MessageKind, incarnation, epoch uint8) bool {
	gate, verdict := o.gate.Admit(kind, uint64(incarnation), uint64(epoch))
	if gate.Incarnation != o.gate.Incarnation {
		o.whole, o.inSync, o.applied = false, false, batch{}
	}
	o.gate, o.inSync = gate, o.inSync && !verdict.Outdates(uint64(o.epoch), uint64(epoch))
	return verdict == Admitted
}

func (w *world) deliver(from, to int) {
	o := &w.owners[to]
	l := &o.links[from]
	msg := l.queue[0]
	l.queue[copy(l.queue[:], l.queue[1:])] = message{}
	l.silent = l.silent && l.queue[0].kind != 0
	kind := MessageClaim
	if msg.kind == frame {
		kind = MessageFrame
	}
	switch {
	case !o.admit(kind, msg.incarnation, msg.epoch):
	case msg.kind == open, msg.kind == carry && o.whole && o.applied == msg.batch:
		o.whole, o.inSync, o.epoch, o.carrier = true, true, msg.epoch, uint8(from)
	case msg.kind != frame:
		o.whole, o.inSync = false, false
	case o.inSync && int(o.carrier) == from:
		if o.applied.run != 0 && msg.batch != (batch{o.applied.run, o.applied.seq + 1}) {
			w.fault = brokenRun
		}
		o.applied = msg.batch
	}
}

func (o *owner) current() bool { return o.inSync && !o.links[o.carrier].silent }

func (m *model) readsUnmarked(o *owner) bool {
	l := &m.raft.logs[o.view]
	return o.current() && o.gate.Readable(uint64(o.epoch)) && uint64(o.epoch) <= l.index && o.gate.Incarnation == l.incarnation && !l.catchingUp
}

// adopt fences the owners that respond, and continues from the most advanced replica (rules T1, T2, H3).
func (m *model) adopt(w *world, xAlive bool) {
	n := &w.nodes[b]
	handover := n.source.Successor()
	var contacts [2]Contact
	var usable [2]bool
	best := -1
	for i := range w.owners {
		o, alive := &w.owners[i], i == y || xAlive
		contacts[i] = Contact{Fenced: alive && !o.links[b].down, Alive: alive, Connected: true}
		if !contacts[i].Fenced {
			continue
		}
		for handover && m.raft.logs[o.view].index < uint64(n.epoch) {
			m.advance(w, i) // it responds only once it has applied the release
		}
		usable[i] = o.admit(MessageClaim, n.incarnation, n.epoch) && o.whole && (!handover || o.current())
		if usable[i] && (best < 0 || w.owners[best].applied.run == 0 || o.applied.seq > w.owners[best].applied.seq) {
			best = i
		}
	}
	switch {
	case best < 0 && handover:
		n.become(HandoverFailed)
		return
	case best < 0, !handover && (!m.replay || w.owners[best].applied.run == 0):
		n.become(AdoptionFailed)
		n.retired = true
		return
	case w.owners[best].applied.run == 0:
		n.become(AdoptedEmpty)
	default:
		n.become(Adopted)
	}
	n.cursor, n.holdView = w.owners[best].applied, n.view
	for i, c := range contacts {
		w.owners[i].links[b].carried = false
		if usable[i] && w.owners[i].applied == n.cursor {
			w.send(b, i, message{kind: carry, batch: n.cursor})
		} else if c.Told() {
			w.send(b, i, message{kind: closeReplica})
		}
		if h := c.Hold(handover, 0, lease); h != (Hold{}) {
			n.holds[i] = h
		}
	}
	m.pump(w, b)
}

// applied reports whether the owners that an ingest node waits for have applied everything that it sent.
func (w *world) applied(from int) bool {
	for o := range w.owners {
		if l := &w.owners[o].links[from]; !l.down && l.queue[0].kind != 0 {
			return false
		}
	}
	return true
}

// acknowledge runs after every step, because the earliest acknowledgement is the hardest to honor.
func (m *model) acknowledge(w *world) {
	n := &w.nodes[b]
	for o, h := range n.holds {
		l := &w.owners[o].links[b]
		if h.Handover {
			n.holdView = n.view
		}
		n.holds[o] = h.Next(!l.down && l.queue[0].kind == 0, m.view(n.view).Handover.Released(), 0, lease)
	}
	if n.holds == [2]Hold{} {
		n.holdView = 0
	}
	head := m.view(w.log)
	for i := range w.nodes {
		if n := &w.nodes[i]; uint64(n.epoch) == head.AssignmentEpoch && n.slot == ingest.SlotActive && n.holds == [2]Hold{} && w.applied(i) {
			w.acked, w.ackedIncarnation = n.cursor, n.incarnation
		}
	}
}
