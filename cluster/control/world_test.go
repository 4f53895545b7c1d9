package control

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/link"
)

const (
	detect    = 2 * time.Second // time until gossip reports a node dead
	testGrace = 20 * time.Second
	moveBound = 6
	parts     = 16
)

// world is a cluster in memory and virtual time. It has in-memory Raft, a fake gossip based on
// reachability, and RPCs as function calls. A fake fanout on each node reports every job complete
// shortly after it begins, and a fake ingest completes every handover.
type world struct {
	t           *testing.T
	heartbeat   time.Duration // Raft's heartbeat timeout; 0 selects the default
	protocol    int           // the highest version of new nodes and clusters
	removeAfter time.Duration // Config.RemoveAfter
	mu          struct {
		sync.Mutex
		nodes    map[string]*node     // by name; a node keeps its stores across restarts
		isolated map[string]bool      // by name: partitioned from all other nodes
		changed  map[string]time.Time // by name: when it was last killed, isolated or healed
		// See notePlannedEmpty.
		firstSource  time.Time
		plannedEmpty uint64
	}
	stop   context.CancelFunc
	ctx    context.Context
	checks sync.WaitGroup
}

type node struct {
	w        *world
	name     string
	serverID string
	stores   raftlog.Stores
	poke     chan struct{}
	mu       struct {
		sync.Mutex
		process
		handlers map[string]link.CallHandler
	}
}

// process is the state of a node's current process, including its gossip metadata and injected faults.
type process struct {
	clusterID, zone string
	protocol        int
	maxProtocol     int
	boot            uint64
	low             bool // its disk is nearly full
	congested       bool // it is behind, and its card loses the responses to its RPCs
	noRaft          bool // Raft traffic is dropped in both directions
	seemsDead       bool // other nodes see it as dead in gossip
	noGossip        bool // gossip is dropped in both directions
	weights         []float64
	running         bool
	trans           *raft.InmemTransport
	log             *raftlog.Log
	ctl             *Control
	err             error // result of Run
	done            chan struct{}
	stop            context.CancelFunc
}

// p returns a snapshot of the current process.
func (n *node) p() process {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.process
}

func (n *node) set(fn func(p *process)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	fn(&n.mu.process)
}

func newWorld(t *testing.T) *world {
	w := &world{t: t, protocol: state.LowestProtocol}
	w.mu.nodes = map[string]*node{}
	w.mu.isolated = map[string]bool{}
	w.mu.changed = map[string]time.Time{}
	w.ctx, w.stop = context.WithCancel(context.Background())
	w.checks.Go(w.watch)
	return w
}

// all returns the nodes by name.
func (w *world) all() map[string]*node {
	w.mu.Lock()
	defer w.mu.Unlock()
	return maps.Clone(w.mu.nodes)
}

func (w *world) node(name string) *node { return w.all()[name] }

func (w *world) ctl(name string) *Control { return w.node(name).p().ctl }

func (w *world) forget(name string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.mu.nodes, name)
}

// close stops everything; it must be called before the bubble ends.
func (w *world) close() {
	w.stop()
	w.checks.Wait()
	for name, n := range w.all() {
		if n.p().running {
			w.kill(name)
		}
	}
	time.Sleep(time.Minute) // let Raft's remaining timers expire
}

// memoryLog is a log store that is never full.
type memoryLog struct{ *raft.InmemStore }

func (memoryLog) Full() bool { return false }

// add creates a node with an empty data directory and starts its first process. The name "a.1" puts it in zone a.
func (w *world) add(name string) *node {
	n := &node{w: w, name: name, serverID: fmt.Sprintf("id-%s-%d", name, len(w.all())), poke: make(chan struct{}, 1)}
	n.mu.protocol = state.LowestProtocol
	n.mu.maxProtocol = w.protocol
	if zone, _, ok := strings.Cut(name, "."); ok {
		n.mu.zone = zone
	}
	n.stores = raftlog.Stores{Log: memoryLog{raft.NewInmemStore()}, Stable: raft.NewInmemStore(), Snapshots: raft.NewInmemSnapshotStore()}
	n.start()
	w.mu.Lock()
	w.mu.nodes[name] = n
	w.mu.Unlock()
	w.connect()
	return n
}

// start starts a new process for the node.
func (n *node) start() {
	n.mu.Lock()
	n.mu.handlers = map[string]link.CallHandler{}
	p := n.mu.process
	n.mu.Unlock()
	p.boot++
	p.low = false
	p.err = nil
	p.running = true
	p.done = make(chan struct{})
	n.set(func(q *process) { q.boot = p.boot })
	_, p.trans = raft.NewInmemTransport(raft.ServerAddress(n.name))
	gossip := &testGossip{n}
	fwd := NewForwarder(n, gossip)
	var err error
	p.log, err = raftlog.Open(raftlog.Config{ServerID: n.serverID, Heartbeat: n.w.heartbeat, SnapshotEvery: 200, KeepLogs: 100}, n.stores, p.trans, fwd)
	if err != nil {
		n.w.t.Fatal(err)
	}
	fwd.Serve(p.log)
	p.log.Subscribe(n.w.notePlannedEmpty)
	p.ctl, err = New(Config{
		Self: n.member(), ClusterID: p.clusterID, MaxProtocol: p.maxProtocol, Grace: testGrace, StartGrace: 5 * time.Second,
		RemoveAfter: n.w.removeAfter, Settle: time.Second, MaxMoves: moveBound, Logger: n.logger(),
	}, Deps{Log: p.log, Gossip: gossip, Calls: n, Node: sensors{n}, Pressure: sensors{n}, Sizes: sensors{n}})
	if err != nil {
		n.w.t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	p.stop = stop
	n.set(func(q *process) { *q = p })
	go func() {
		var fanout sync.WaitGroup
		fanout.Go(func() { n.report(ctx, p.ctl) })
		fanout.Go(func() { n.advanceHandovers(ctx, p.ctl) })
		err := p.ctl.Run(ctx)
		n.set(func(q *process) { q.err = err })
		stop()
		fanout.Wait()
		close(p.done)
	}()
	n.w.connect()
}

// sensors implements Node, Pressure and Sizes. It reports only the faults that the test has injected.
type sensors struct{ n *node }

func (s sensors) LowSpace() bool         { return s.n.p().low }
func (s sensors) UnderPressure() bool    { return s.n.p().congested }
func (s sensors) Slow(string) bool       { return s.n.p().congested }
func (s sensors) Behind() string         { return map[bool]string{true: "network"}[s.n.p().congested] }
func (sensors) Stalled() string          { return "" }
func (sensors) Unreached() []string      { return nil }
func (sensors) Relay(string) string      { return "" }
func (sensors) Intake() Intake           { return Intake{} }
func (sensors) Adopting(string) bool     { return false }
func (sensors) Cause(string) string      { return "" }
func (sensors) Loads() *plan.Loads       { return nil }
func (sensors) Headroom() *plan.Headroom { return nil }

// Weights returns the weights that the test has set, or equal weights.
func (s sensors) Weights() []float64 {
	if w := s.n.p().weights; w != nil {
		return w
	}
	return slices.Repeat([]float64{1}, parts)
}

func (n *node) member() state.Member {
	return state.Member{Name: n.name, ServerID: n.serverID, Boot: n.p().boot, Raft: n.name, Link: n.name, Zone: n.p().zone}
}

func (n *node) logger() *slog.Logger {
	if !testing.Verbose() {
		return nil
	}
	start := time.Now()
	return slog.New(slog.NewTextHandler(testOutput{n.w.t}, &slog.HandlerOptions{Level: slog.LevelInfo, ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.TimeKey {
			return slog.String("t", fmt.Sprint(time.Since(start)))
		}
		return a
	}})).With("node", n.name)
}

type testOutput struct{ t *testing.T }

func (o testOutput) Write(p []byte) (int, error) {
	o.t.Log(strings.TrimSpace(string(p)))
	return len(p), nil
}

// report is the fake fanout. It reports a job complete if its targets are reachable and have not restarted.
func (n *node) report(ctx context.Context, ctl *Control) {
	ticker := time.NewTicker(150 * time.Millisecond)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		v := ctl.View()
		for _, j := range v.Jobs {
			if !j.Waiting[n.name] || !n.w.canResync(n.name, j) {
				continue
			}
			actx, cancel := context.WithTimeout(ctx, 3*time.Second)
			_, _ = ctl.Propose(actx, state.Command{Report: &state.Report{Job: j.ID, Node: n.name, Version: v.Versions[n.name], Boots: j.Boots}})
			cancel()
		}
	}
}

// advanceHandovers is the fake ingest. It takes this node's next step in each handover.
func (n *node) advanceHandovers(ctx context.Context, ctl *Control) {
	for transport.Sleep(ctx, 150*time.Millisecond) == nil {
		v := ctl.View()
		for _, source := range v.Handovers() {
			a := v.Assignment(source)
			actor := a.Handover.To
			if a.Handover.Step == state.HandoverSubscribed {
				actor = a.Handover.From
			}
			if actor != n.name {
				continue
			}
			next := state.AdvanceHandover{Source: source, AssignmentEpoch: a.AssignmentEpoch, ID: a.Handover.ID, Step: a.Handover.Step + 1}
			actx, cancel := context.WithTimeout(ctx, 3*time.Second)
			_, _ = ctl.Propose(actx, state.Command{Handover: &next})
			cancel()
		}
	}
}

func (w *world) canResync(from string, j state.Job) bool {
	for to, boot := range j.Boots {
		if t := w.node(to); t == nil || t.p().boot != boot || !w.reach(from, to) {
			return false
		}
	}
	return true
}

// kill stops a process without notice, as in a crash.
func (w *world) kill(name string) {
	n := w.node(name)
	w.mu.Lock()
	w.mu.changed[name] = time.Now()
	w.mu.Unlock()
	n.set(func(p *process) { p.running = false })
	w.connect()
	p := n.p()
	p.stop()
	<-p.done
	if err := p.log.Close(); err != nil {
		w.t.Error(err)
	}
}

// isolate partitions a node from all others, and heal reconnects it.
func (w *world) isolate(name string) { w.setIsolated(name, true) }
func (w *world) heal(name string)    { w.setIsolated(name, false) }

func (w *world) setIsolated(name string, isolated bool) {
	w.mu.Lock()
	w.mu.isolated[name] = isolated
	w.mu.changed[name] = time.Now()
	w.mu.Unlock()
	w.connect()
}

// reach reports whether one node can send to another.
func (w *world) reach(from, to string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	n := w.mu.nodes[to]
	return from == to || n != nil && n.p().running && !w.mu.isolated[from] && !w.mu.isolated[to]
}

// connect updates the Raft transports to match reachability, and signals a gossip change on every node.
func (w *world) connect() {
	nodes := w.all()
	for a, na := range nodes {
		for b, nb := range nodes {
			pa := na.p()
			pb := nb.p()
			switch {
			case a == b || pa.trans == nil || pb.trans == nil:
			case pa.running && w.reach(a, b) && !pa.noRaft && !pb.noRaft:
				pa.trans.Connect(raft.ServerAddress(b), pb.trans)
			default:
				pa.trans.Disconnect(raft.ServerAddress(b))
			}
		}
	}
	for _, n := range nodes {
		select {
		case n.poke <- struct{}{}:
		default:
		}
	}
}

// testGossip reports reachable nodes as alive, and unreachable ones as dead after the detect delay.
type testGossip struct{ n *node }

func (g *testGossip) Watch() <-chan struct{} { return g.n.poke }

func (g *testGossip) Peers() (out []gossip.Peer) {
	w := g.n.w
	for name, n := range w.all() {
		p := n.p()
		alive := w.reach(g.n.name, name)
		w.mu.Lock()
		if since := w.mu.changed[name]; !alive && time.Since(since) < detect {
			alive = true
		}
		if since := w.mu.changed[g.n.name]; !alive && time.Since(since) < detect {
			alive = true
		}
		w.mu.Unlock()
		alive = alive && !p.seemsDead && !p.noGossip && !g.n.p().noGossip
		out = append(out, gossip.Peer{Alive: alive, Address: name + ":7946", Meta: gossip.Meta{
			Name: strings.TrimSuffix(name, "'"), ServerID: n.serverID, ClusterID: p.clusterID, Boot: p.boot, Raft: n.name, Link: n.name, Protocol: p.protocol, MaxProtocol: p.maxProtocol, Zone: p.zone,
			HasData: p.clusterID != "",
		}})
	}
	slices.SortFunc(out, func(a, b gossip.Peer) int { return strings.Compare(a.ServerID, b.ServerID) })
	return out
}

// Handle and Call implement Calls.
func (n *node) Handle(method string, fn link.CallHandler) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.handlers[method] = fn
}

func (n *node) Call(ctx context.Context, peer, method string, req []byte) ([]byte, error) {
	to := n.w.node(peer)
	if to == nil {
		return nil, link.ErrPeer
	}
	if !to.p().running {
		return nil, link.ErrDown
	}
	type response struct {
		body []byte
		err  error
	}
	got := make(chan response, 1)
	if n.w.reach(n.name, peer) {
		to.mu.Lock()
		fn := to.mu.handlers[method]
		to.mu.Unlock()
		go func() {
			body, err := fn(ctx, n.name, slices.Clone(req))
			if n.w.reach(peer, n.name) && !n.p().congested {
				got <- response{body, err}
			}
		}()
	}
	select {
	case a := <-got:
		for _, sentinel := range CallErrors() {
			if errors.Is(a.err, sentinel) {
				return nil, fmt.Errorf("call %s of %s: %w", method, peer, sentinel)
			}
		}
		if a.err != nil {
			return nil, &link.CallError{Peer: peer, Method: method, Message: a.err.Error()}
		}
		return a.body, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}
