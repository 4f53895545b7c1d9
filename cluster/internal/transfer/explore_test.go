package transfer

import (
	"flag"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/protocol"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// The explorer visits every order of the steps of an engine, the leader, the outgoing node a, the
// successor b, and the owners x and y. All decisions are the product's: this package's and the
// Raft state machine's. The model only moves batches, messages and views between them.
//
// It assumes what the product ensures with timeouts. A restarted engine publishes only after its subscribers have
// read the old run. A quiet stream has no batch in flight. An owner distrusts a session before its sender stops
// waiting for it. An owner with a lease has seen the log as of one lease period ago.

var deep = flag.Bool("deep", false, "explore with an engine restart and a network partition together")

// The faults.
const (
	staleRead    protocol.Fault = "an unmarked read lacks an acknowledged batch"
	brokenRun    protocol.Fault = "an incarnation skips a batch or mixes two engine runs"
	needlessEnd  protocol.Fault = "an incarnation ends without cause"
	stuckForever protocol.Fault = "a handover without faults does not finish"
)

type restartKind uint8

const (
	noRestart restartKind = iota
	restartInPlace
	restartWithReconnection
)

type model struct {
	name      string
	batches   uint8 // number of batches that the engine publishes, including the first
	restart   restartKind
	replay    bool
	partition bool // a network partition may separate x from both ingest nodes; each link heals independently
	timeout   bool // the leader may cancel or force the handover at any time
	// lagging is how many owners apply messages and Raft entries late. The others do it at once.
	lagging int
	// promptEngine makes connections and batches arrive at once.
	promptEngine bool
	raft         *logTree
}

func TestExplore(t *testing.T) {
	testtier.Long.Require(t)
	models := []model{
		{name: "no fault", batches: 2, lagging: 2},
		{name: "timeout", batches: 2, replay: true, timeout: true, lagging: 1},
		{name: "restart in place", batches: 3, restart: restartInPlace},
		{name: "restart", batches: 3, restart: restartWithReconnection},
		{name: "restart with replay", batches: 2, restart: restartWithReconnection, replay: true, timeout: true},
		{name: "partition", batches: 2, partition: true, lagging: 1},
		{name: "partition and timeout", batches: 2, replay: true, partition: true, timeout: true, lagging: 1, promptEngine: true},
	}
	if *deep {
		models = []model{{name: "restart and partition", batches: 2, restart: restartInPlace, partition: true, lagging: 2, promptEngine: true}}
	}
	for _, m := range models {
		t.Run(m.name, func(t *testing.T) {
			m.raft = newLogTree()
			r, err := protocol.Explore[world](&m, 5_000_000)
			if err != nil || r.Fault != protocol.None {
				t.Fatalf("%v\nerror: %v", r, err)
			}
			t.Log(r)
		})
	}
}

// batch is one message of the engine. The zero value is none.
type batch struct{ run, seq uint8 }

func (b batch) position() state.Position {
	return state.Position{Set: b.run != 0, Sequence: uint64(b.seq), Digest: uint64(b.run)}
}

const (
	a, b = 0, 1 // the ingest nodes
	x, y = 0, 1 // the owners
)

type world struct {
	log              logID
	published        [3]batch
	count            uint8
	next             batch // the next batch that the engine publishes
	nodes            [2]node
	owners           [2]owner
	wasPartitioned   bool
	acked            batch // the latest acknowledged batch, of incarnation ackedIncarnation
	ackedIncarnation uint8
	fault            protocol.Fault
}

func (m *model) view(id logID) *view { return &m.raft.logs[id].view }

// Start has the first batch applied by y and in flight to x, behind the message that opens its replica.
func (m *model) Start() (w world) {
	v := m.view(0)
	w.published[0], w.count, w.next = batch{1, 0}, 1, batch{1, 1}
	w.nodes[a] = node{subscribed: true, connected: true, read: 1, epoch: uint8(v.AssignmentEpoch)}
	m.begin(&w, a, v.incarnation)
	m.pump(&w, a)
	w.deliver(a, y)
	w.deliver(a, y)
	m.catchUp(&w)
	return w
}

func (m *model) Steps(w world, to func(string, world)) {
	if w.nodes[b].retired {
		return
	}
	try := func(name string, enabled bool, step func(*world)) {
		if !enabled {
			return
		}
		next := w
		if step(&next); next != w {
			m.catchUp(&next)
			m.acknowledge(&next)
			to(name, next)
		}
	}
	m.environmentSteps(&w, try)
	m.nodeSteps(&w, try)
	m.ownerSteps(&w, try)
}

// stepper offers the state after a step, if the step is enabled and changes anything.
type stepper func(name string, enabled bool, step func(*world))

func (m *model) environmentSteps(w *world, try stepper) {
	try("the engine publishes", w.count < m.batches, func(w *world) {
		w.published[w.count] = w.next
		w.count++
		w.next.seq++
	})
	try("the engine restarts", m.restart != noRestart && w.next.run == 1 && w.drained(), func(w *world) {
		w.next = batch{2, 0}
		for i := range w.nodes {
			if m.restart == restartWithReconnection {
				w.nodes[i].disconnect()
			}
		}
	})
	head := m.view(w.log)
	lead := func(step state.HandoverStep) func(*world) {
		return func(w *world) {
			w.log = m.raft.commit(w.log, command{step: state.AdvanceHandover{Source: m.raft.source, AssignmentEpoch: head.AssignmentEpoch, ID: head.Handover.ID, Step: step, To: "b"}})
		}
	}
	try("the leader offers the stream", w.log == 0, lead(state.HandoverOffer))
	try("the leader cancels", m.timeout, lead(state.HandoverCancel))
	try("the leader forces a failover", m.timeout, lead(state.HandoverForce))
}

func (m *model) Check(w world) protocol.Fault {
	if w.fault != protocol.None {
		return w.fault
	}
	for i := range w.owners {
		o := &w.owners[i]
		if m.readsUnmarked(o) && uint8(o.gate.Incarnation) == w.ackedIncarnation && w.acked.run != 0 && (o.applied.run == 0 || o.applied.seq < w.acked.seq) {
			return staleRead
		}
	}
	if m.restart == noRestart && !m.partition && !m.timeout && m.view(w.log).Handover.ID != 0 {
		stuck := true
		if m.Steps(w, func(string, world) { stuck = false }); stuck {
			return stuckForever
		}
	}
	return protocol.None
}
