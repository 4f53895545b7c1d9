package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/disk/disktest"
	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/member"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/indexer/tree"
	"github.com/kvcluster/kvcluster/transport"
)

// Timeouts of the simulated cluster. They are shorter than in production but in the same order: failure
// detection, link session, lease, grace period.
const (
	heartbeat    = 300 * time.Millisecond // of Raft
	linkTimeout  = time.Second
	tServe       = 2 * time.Second
	grace        = 4 * time.Second
	settle       = 300 * time.Millisecond
	deadline     = 200 * time.Millisecond // of a query
	drainTimeout = time.Second

	probeMax      = 2 * time.Second // between two checks of a replay endpoint
	replayTimeout = time.Second
)

// node is a name and a disk, which outlive its processes. The driver owns all fields that are not atomic.
type node struct {
	w          *world
	name       string
	zone       string
	machine    string
	budget     atomic.Int64 // the blocks that fit into its memory
	serverID   string
	disk       *disktest.Disk
	leaving    bool // a leave has been requested
	left       bool // it has left, and only a "return" step restarts it
	diskFull   bool // or hung
	starved    bool
	enginesCut bool                    // it reaches no engine
	clock      clock                   // of its links
	bandwidth  int                     // of its card; below Config.Bandwidth during a fault
	unlimited  map[uint32]bool         // the partitions that came to it by a move without a limit; see noteOwnerless
	loadTime   time.Duration           // how long its next process takes to open the index
	removed    atomic.Pointer[process] // the latest process at the time of a removal; the next one gets an empty disk
	installed  release                 // for its next process
	*process                           // the latest process
}

// process is one run of a node. The driver owns the fields that change and are not atomic, unless noted.
type process struct {
	node        *node
	boot        uint64
	began       time.Time
	release     release
	member      *member.Member
	gossip      *gossipEndpoint
	index       atomic.Pointer[watched] // nil until it is open
	stop        context.CancelFunc
	serving     atomic.Bool   // it accepts client queries
	serves      atomic.Bool   // it has become a member; never reset
	queries     clients       // requests that its shutdown waits for; has its own lock
	ended       chan struct{} // closed when Member.Run has returned and the process has released its resources
	err         error         // the result of the run; valid once ended is closed
	killed      atomic.Bool   // set by the driver
	leads       atomic.Bool   // Raft last logged that it is the leader
	stallsBegan time.Time     // see noteStall
	stalled     atomic.Int64  // until when its index applies nothing, in Unix nanoseconds
	stopping    bool          // a graceful shutdown has been requested
	gone        bool          // it has ended and the driver has reaped it
	log         raft.LogStore // its Raft log
	stable      raft.StableStore
	raft        *raftTransport
	overfilled  atomic.Uint64 // the most blocks that it has held above its budget since the last tick, or 0
	network     loopRecorder
	pauses      pauses // has its own lock
}

// loopRecorder lets the driver reach the event loops of a process.
type loopRecorder struct {
	transport.Network
	loops []transport.Loop // complete when the process serves
}

// NewLoop implements transport.Network.
func (r *loopRecorder) NewLoop(name string) (transport.Loop, error) {
	l, err := r.Network.NewLoop(name)
	r.loops = append(r.loops, l)
	return l, err
}

// stall returns how long the index remains stalled. A negative value is the time since the stall ended.
func (p *process) stall() time.Duration { return time.Until(time.Unix(0, p.stalled.Load())) }

// up reports whether queries may be sent to it.
func (p *process) up() bool { return p.running() && p.serving.Load() }

// ready reports whether clients that follow /ready send queries to it.
func (p *process) ready() bool {
	if !p.up() {
		return false
	}
	ok, _, _ := p.member.Ready()
	return ok
}

// responds reports whether the process may respond to clients or peers, even while it shuts down.
func (p *process) responds() bool { return p.serves.Load() && !p.killed.Load() && !p.gone }

// running reports whether the process has neither ended nor been killed or asked to stop.
func (p *process) running() bool { return !p.killed.Load() && !p.stopping && !p.gone }

func (w *world) newNode(name string) *node {
	w.servers++
	n := &node{w: w, name: name, serverID: fmt.Sprintf("%s-%d", name, w.servers), unlimited: map[uint32]bool{}}
	n.installed = w.cfg.firstRelease()
	n.budget.Store(ampleBlocks)
	n.disk = disktest.New(n.serverID, w.cfg.Seed+uint64(w.servers))
	n.setBandwidth(w.cfg.Bandwidth)
	for _, other := range w.nodes {
		w.net.connect(name, other.name)
	}
	return n
}

// start starts a process of the node, which may bootstrap the cluster. The previous process must have ended.
func (n *node) start(bootstrap bool) error {
	w := n.w
	w.boots++
	dir, err := n.disk.Open()
	if err != nil {
		return err
	}
	stores, err := dir.Stores()
	if err != nil {
		return err
	}
	if err := errors.Join(dir.SetName(n.name), dir.SetClusterID(clusterID)); err != nil {
		return err
	}
	p := &process{node: n, boot: w.boots, began: time.Now(), ended: make(chan struct{}), log: stores.Log, stable: stores.Stable}
	p.release = w.releaseFor(n)
	p.network.Network = w.net.mem
	if !w.cfg.NoPings {
		p.network.Network = w.net.mem.Host(n.name)
	}
	w.net.setDead(n.name, false)
	if w.cfg.LateLinks && len(w.engines) > 0 && !w.inAftermath {
		w.delayLinks(n, rand.New(rand.NewPCG(w.cfg.Seed, 100+p.boot)))
	}
	logger, loadTime := w.logger(p), n.loadTime
	p.raft = w.raft.listen(n.name, n.serverID)
	p.gossip = w.gossip.begin(gossip.Meta{
		Name: n.name, ServerID: n.serverID, ClusterID: clusterID, Boot: p.boot, Raft: n.name, Zone: n.zone, Machine: n.machine,
		Weight: w.cfg.Weights[n.name], Protocol: member.Protocol, HasData: dir.HasData(),
	})
	m, err := member.New(member.Config{
		Self:      state.Member{Name: n.name, ServerID: n.serverID, Boot: p.boot, Raft: n.name, Link: "link-" + n.name, Zone: n.zone, Machine: n.machine, Weight: w.cfg.Weights[n.name]},
		ClusterID: clusterID, Bootstrap: bootstrap, Partitions: w.cfg.Partitions, Replicas: w.cfg.Replicas, MaxProtocol: p.release.maxProtocol,
		Ingest: stream.Config{
			RestartBackoff: time.Millisecond, RestartBackoffMax: 200 * time.Millisecond, RetryMin: 50 * time.Millisecond, RetryMax: time.Second,
			ProbeAfter: 500 * time.Millisecond, ProbeMax: probeMax, ReplayTimeout: replayTimeout, CursorEvery: 200 * time.Millisecond,
			AdoptTimeout: w.adoptTimeout(), DynamoCaller: w, Loops: w.cfg.Loops, Process: p, IndexLimit: p.indexLimit(),
		},
		Deadline: deadline, TServe: tServe, LinkTimeout: linkTimeout, Heartbeat: heartbeat, Grace: w.unlessPinned(cmp.Or(w.cfg.Grace, grace)), Settle: w.unlessPinned(settle),
		DrainTimeout: drainTimeout, StripeFrom: w.stripeFrom(), WeighEvery: w.weighEvery(),
		StuckAfter: w.stuckAfter(), SnapshotEvery: w.cfg.SnapshotEvery, Logger: logger,
	}, member.Deps{
		Links: clockedMesh{w.net.mem, &n.clock}, Network: &p.network, Raft: p.raft, Stores: stores, Gossip: p.gossip, LowSpace: dir.LowSpace, Snapshots: dir.Files(),
		OpenIndex: func(onFault indexer.FaultHandler) (indexer.Index, error) {
			time.Sleep(loadTime)
			return p.openIndex(onFault)
		},
	})
	if err != nil {
		return err
	}
	p.member = m
	w.latest.add(p)
	n.process = p
	ctx, cancel := context.WithCancel(context.Background())
	p.stop = cancel
	go func() {
		defer close(p.ended)
		p.err = m.Run(ctx, func(ctx context.Context) error {
			m.Control().Subscribe(func(v *state.View) {
				w.check(w.ledger.checkMap(n.name, v))
				p.pauses.note(v)
			})
			p.serves.Store(true)
			p.serving.Store(true)
			<-ctx.Done()
			p.serving.Store(false)
			p.queries.wait()
			return nil
		})
		p.err = errors.Join(p.err, p.raft.Close(), dir.Close())
	}()
	return nil
}

// maxLinkDelay is how long the reconnection back-off of a peer may keep a link to a new process closed.
const maxLinkDelay = 4 * time.Second

// delayLinks keeps two in three of the links to a starting node closed for a while, some in both directions.
func (w *world) delayLinks(n *node, rng *rand.Rand) {
	for _, other := range w.nodes {
		if other == n || rng.IntN(3) == 0 {
			continue
		}
		delay, both := time.Duration(rng.Int64N(int64(maxLinkDelay))).Round(time.Millisecond), rng.IntN(4) == 0
		w.logf("the link from %s to %s opens in %v (both ways: %t)", other.name, n.name, delay, both)
		w.counts.LateLinks++
		w.net.delayLink(pair{other.name, n.name}, n.loadTime+delay)
		if both {
			w.net.delayLink(pair{n.name, other.name}, n.loadTime+delay)
		}
	}
}

// adoptTimeout is scaled like the other timeouts, unless the grace period is as long as in production. It must
// outlast the 4 s for which a new process waits for a dead owner, because that wait is not scaled.
func (w *world) adoptTimeout() time.Duration {
	if w.cfg.Grace != 0 {
		return 0
	}
	return 5 * time.Second
}

// stuckAfter returns the stuck timeout, scaled like the other timeouts. A bad network may make a member seem
// stuck and reassign its streams, so scenarios that must not reassign any disable the timeout.
func (w *world) stuckAfter() time.Duration {
	if w.neverStuck {
		return time.Hour
	}
	return cmp.Or(w.cfg.StuckAfter, 1500*time.Millisecond)
}

// openIndex opens the index that the configuration selects, with its wrappers.
func (p *process) openIndex(onFault indexer.FaultHandler) (indexer.Index, error) {
	w := p.node.w
	wrong := func(problem string) {
		if !p.killed.Load() {
			w.fail("the index of %s: %s", p.node.name, problem)
		}
	}
	x, err := w.newIndex(func(h indexer.Header, err error) {
		wrong(fmt.Sprint("refused (rule N7): ", err))
		onFault(h, err)
	})
	if err != nil {
		return nil, err
	}
	watched := newWatched(metered{x, p}, wrong)
	p.index.Store(watched)
	if w.cfg.Slow {
		return newSlow(watched, p), nil
	}
	return watched, nil
}

func (w *world) newIndex(onFault indexer.FaultHandler) (indexer.Index, error) {
	if w.cfg.Tree {
		return tree.Open(tree.Config{Lanes: max(1, w.cfg.Lanes), OnFault: onFault})
	}
	return reference.New(reference.Config{OnFault: onFault, EvictionLog: -1}), nil
}

// kill simulates a crash. The process sends no further message, and its unsynced data is lost.
func (n *node) kill() {
	n.killed.Store(true)
	n.w.net.setDead(n.name, true)
	n.w.gossip.end(n.name)
	n.disk.Kill()
	n.process.stop()
	n.w.changed()
}

// shutDown starts a graceful shutdown.
func (n *node) shutDown() {
	n.stopping = true
	n.process.stop()
}

// reap checks the exit of a process that has ended, and removes it from gossip.
func (n *node) reap() {
	if n.process == nil || n.gone {
		return
	}
	select {
	case <-n.ended:
	default:
		return
	}
	n.gone = true
	switch {
	case n.killed.Load():
	case n.stopping && (n.err == nil || errors.Is(n.err, context.Canceled)):
	case errors.Is(n.err, control.ErrProtocol) && n.release.maxProtocol != 0: // its rollback came too late
	case errors.Is(n.err, control.ErrRemoved):
		n.left = n.leaving
		n.w.logf("%s has been removed from the cluster and ended", n.name)
	default:
		n.w.fail("node %s ended by itself: %v", n.name, n.err)
	}
	if !n.killed.Load() {
		n.w.gossip.leave(n.name)
		n.w.gossip.end(n.name)
		n.w.changed()
	}
}

// clients counts the requests in flight on a process. The driver calls enter only while nothing else runs,
// so it never overlaps wait. The mutex makes that order visible to the race detector.
type clients struct {
	mu sync.Mutex
	sync.WaitGroup
}

func (c *clients) enter() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.Add(1)
}

func (c *clients) wait() {
	func() {
		c.mu.Lock()
		defer c.mu.Unlock()
	}()
	c.Wait()
}

// unlessPinned returns a delay after which the leader moves replicas, or one that never ends.
func (w *world) unlessPinned(delay time.Duration) time.Duration {
	if w.cfg.Pinned {
		return time.Hour
	}
	return delay
}
