package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

const clusterID = "simulated"

var groupKey = catalog.GroupKey{Model: "m"}

// world is one simulated cluster. The driver goroutine inspects it only while nothing else runs (see tick).
// The driver owns the fields that change and have no synchronization of their own.
type world struct {
	cfg              Config
	layout           shard.Layout
	began            time.Time
	net              *network
	raft             *raftNet
	gossip           *fakeGossip
	rng              *rand.Rand // of the current step
	nodes            []*node    // in order of creation
	engines          []*engine
	guests           guests
	prompts          []*prompt
	group            uint32 // ID of the engines' group; changes if all engines are unregistered at once
	servers          int    // number of server IDs issued
	boots            uint64 // number of processes started; the latest boot ID
	names            int    // number of node names issued
	ledger           *ledger
	committed        committedMaps
	lastJob          uint64               // the latest layout change observed
	epochs           map[uint64]uint64    // the last observed assignment epoch, by source
	handed           map[uint64]time.Time // by source, when it was last seen moving to its current ingest node
	impaired         map[string]time.Time // by node, when a fault last affected it
	asks             sync.WaitGroup       // goroutines of queries and operator commands
	commandsInFlight atomic.Int64         // number of commands in flight
	given            atomic.Int64         // number of commands in the ledger; the latest command ID
	distance         time.Duration        // the delay of every path
	farHandovers     sync.Map             // by source and handover ID, when each handover at a distance was first seen
	memoryLimit      memoryLimit
	stalledLong      sync.Map        // the boot IDs of processes whose stalls justify a quarantine
	quarantined      map[string]bool // in the latest committed shard map
	neverStuck       bool            // the leader takes no streams from members that are alive in gossip
	idle             idleEngine
	inAftermath      bool // see checkAftermath
	// maintenance means that only planned maintenance happens, so staleness bounds every unmarked response.
	maintenance atomic.Bool
	counts      Counts
	tally       tally
	latest      processes
	dynamo      atomic.Pointer[mockdynamo.Rank] // of the engine in Dynamo's format

	mu struct {
		sync.Mutex
		failures []string // at most maxFailures
		lines    []string // see Report.Lines
	}
}

func newWorld(cfg Config) *world {
	w := &world{cfg: cfg, layout: shard.Layout{Partitions: cfg.Partitions}, began: time.Now(), ledger: newLedger(), net: newNetwork(cfg.Seed, cfg.Relays), epochs: map[uint64]uint64{}, handed: map[uint64]time.Time{}, impaired: map[string]time.Time{}}
	w.raft, w.gossip = newRaftNet(w.net), newFakeGossip(w.net)
	w.rng = rand.New(rand.NewPCG(cfg.Seed, 1))
	w.guests.rng = rand.New(rand.NewPCG(cfg.Seed, 26))
	w.prompts = prompts()
	w.committed = newCommittedMaps()
	return w
}

// changed must be called by the driver whenever reachability between nodes changes.
func (w *world) changed() {
	w.net.note(w.nodeNames())
	w.gossip.update()
	w.noteFaults()
}

func (w *world) nodeNames() (out []string) {
	for _, n := range w.nodes {
		out = append(out, n.name)
	}
	return out
}

// which returns the nodes that f accepts.
func (w *world) which(f func(*node) bool) (out []*node) {
	for _, n := range w.nodes {
		if f(n) {
			out = append(out, n)
		}
	}
	return out
}

func (w *world) up() []*node { return w.which(func(n *node) bool { return n.up() }) }

// view returns the latest view of any responding node, or nil if there is none.
func (w *world) view() (latest *state.View) {
	for _, n := range w.nodes {
		if n.responds() {
			if v := n.member.Node().View(); latest == nil || v.Index > latest.Index {
				latest = v
			}
		}
	}
	return latest
}

// background runs an operator command on n in a new goroutine, and passes its result to done.
func (w *world) background(timeout time.Duration, n *node, fn func(ctx context.Context, p *process) error, done func(error)) {
	p := n.process
	p.queries.enter()
	w.commandsInFlight.Add(1)
	w.asks.Go(func() {
		defer w.commandsInFlight.Add(-1)
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		err := fn(ctx, p)
		p.queries.Done()
		done(err)
	})
}

// tick advances time by d, waits until all other goroutines are blocked, and inspects the cluster.
func (w *world) tick(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
	for _, n := range w.nodes {
		n.reap()
	}
	w.stopStarved()
	w.net.note(w.nodeNames())
	w.observe()
	w.checkPressure()
	w.checkHeadroom()
	w.endLateRollbacks()
	w.checkDoubtLasts()
}

// observe checks the shard maps, records new incarnations, and advances the acknowledged states.
func (w *world) observe() {
	w.compareMaps()
	w.noteFaults()
	w.checkCommitted()
	v := w.view()
	if v == nil {
		return
	}
	now := time.Now()
	for id, a := range v.AllAssignments() {
		if old, ok := w.epochs[id]; ok && old != a.AssignmentEpoch {
			w.counts.Failovers++
			w.handed[id] = now
			w.endHoles()
		}
		if a.Handover.ID != 0 {
			w.noteFarHandover(id, a.Handover.ID)
			w.endHoles()
		}
		if a.Handover.Released() { // the old replicas stay readable until it ends (rule H3)
			w.handed[id] = now
		}
		w.epochs[id] = a.AssignmentEpoch
	}
	if g, ok := v.Catalog.Group(groupKey); ok && g.ID != w.group {
		w.group = g.ID
		for _, e := range w.engines {
			e.mark = nil // its markers may be in any partition now
		}
	}
	for _, e := range w.engines {
		if l, ok := incarnationIn(v, e.id); ok {
			if n := len(e.incarnations); n == 0 || e.incarnations[n-1].id < l.id {
				if n > 0 {
					w.counts.Incarnations++
				}
				e.incarnations = append(e.incarnations, l)
			}
		}
		if e.causes.failover {
			e.failedOver = now
		}
		if e.mark != nil && e.mark.state > 0 && w.markHasArrived(v, e) {
			if e.startedComplete() {
				w.acknowledgeMark(e)
			}
			e.mark = nil
		}
		w.trustIngestAck(v, e)
		if w.cfg.Timely {
			w.check(w.late(v, e))
		}
	}
}

func (w *world) acknowledgeMark(e *engine) {
	at := since{e.mark.state, e.incarnations[len(e.incarnations)-1].id}
	e.ack(at.state, at.incarnation)
	e.causes.acknowledged(at, e.mark.sent, time.Now())
	if e.cold == at.incarnation {
		w.counts.Survived++
	}
	e.cold = 0
	w.counts.Acknowledged++
}

func incarnationIn(v *state.View, instance string) (l incarnation, ok bool) {
	worker, ok := v.Catalog.Worker(instance)
	if !ok || len(worker.Ranks) == 0 {
		return l, false
	}
	l = incarnation{group: worker.Group.ID, slot: worker.Ranks[0].Slot, id: worker.Ranks[0].Incarnation}
	for _, s := range v.Catalog.Sources() {
		if s.Worker == instance {
			l.stripe = v.SourceStripe(s.ID)
		}
	}
	return l, true
}

// awaitAll ticks until problem returns "" or the limit has passed, and returns the last problem.
func (w *world) awaitAll(limit time.Duration, problem func() string) string {
	last := ""
	for until := time.Now().Add(limit); time.Now().Before(until) && !w.failed(); {
		w.tick(50 * time.Millisecond)
		if last = problem(); last == "" {
			return ""
		}
	}
	return last
}

// begin bootstraps the cluster, lets the other nodes join, and registers the engines.
func (w *world) begin() {
	for i := range w.cfg.Nodes {
		w.addNode(i == 0)
	}
	all := func() string {
		if n := len(w.up()); n < w.cfg.Nodes {
			return fmt.Sprintf("%d of %d nodes are members", n, w.cfg.Nodes)
		}
		return ""
	}
	if problem := w.awaitAll(20*time.Second, all); problem != "" {
		w.fail("the cluster does not begin: %s", problem)
		return
	}
	for range w.cfg.Engines {
		w.addEngine()
	}
	if problem := w.awaitAll(10*time.Second, w.unregisteredEngine); problem != "" {
		w.fail("the cluster does not begin: %s", problem)
	}
	if w.cfg.NoReplay { // a batch that precedes the subscription would be lost
		w.tick(time.Second)
	}
	if w.cfg.IdleEngine {
		w.addIdleEngine()
	}
}

// addEngine starts and registers an engine. No query may be in flight.
func (w *world) addEngine() {
	e := w.newEngine(len(w.engines))
	w.engines = append(w.engines, e)
	w.register(e)
}

func (w *world) unregisteredEngine() string {
	for _, e := range w.engines {
		if len(e.incarnations) == 0 {
			return fmt.Sprintf("engine %s is not registered", e.id)
		}
	}
	return ""
}

func (w *world) addNode(bootstrap bool) *node {
	n := w.newNode(fmt.Sprint("n", w.names))
	if w.names < len(w.cfg.Machines) {
		n.machine = w.cfg.Machines[w.names : w.names+1]
	} else if w.cfg.Machines != "" {
		n.machine = n.name
	}
	if w.names < len(w.cfg.Budgets) {
		n.budget.Store(int64(w.cfg.Budgets[w.names]))
	}
	if w.names < len(w.cfg.Zones) {
		n.zone = w.cfg.Zones[w.names : w.names+1]
	}
	w.names++
	w.nodes = append(w.nodes, n)
	if err := n.start(bootstrap); err != nil {
		w.fail("start %s: %v", n.name, err)
	}
	return n
}

func (w *world) register(e *engine) {
	n := pick(w.up(), w.rng.IntN(1000))
	w.background(10*time.Second, n, func(ctx context.Context, p *process) error {
		return p.member.Node().Register(ctx, e.registration())
	}, func(err error) {
		if err != nil {
			w.logf("register %s at %s: %v", e.id, n.name, err)
		}
	})
}

// end stops everything. The bubble must not end before every goroutine has.
func (w *world) end() {
	w.asks.Wait()
	for _, n := range w.nodes {
		n.disk.SetHung(false)
		if n.process != nil && n.running() {
			n.shutDown()
		}
	}
	limit := time.NewTimer(2 * time.Minute)
	defer limit.Stop()
	for _, n := range w.nodes {
		if n.process == nil {
			continue
		}
		select {
		case <-n.ended:
		case <-limit.C:
			w.fail("node %s does not end", n.name)
			return
		}
		n.reap()
	}
	for _, e := range w.engines {
		e.check("close", e.pub.Close())
	}
	w.closeGuests()
	time.Sleep(10 * time.Second) // lets Raft's remaining timers expire
}

// memberNames returns the sorted names of the members.
func memberNames(v *state.View) (out []string) {
	for _, m := range v.Members {
		out = append(out, m.Name)
	}
	slices.Sort(out)
	return out
}
