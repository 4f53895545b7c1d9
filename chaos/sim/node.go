package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/disk/memory"
	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/ingest"
	"github.com/kvcluster/kvcluster/cluster/member"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/indexer/tree"
	"github.com/kvcluster/kvcluster/transport"
)

// What a cluster is configured with. Times are shorter than in production, and in the
// same order: detection, session, lease, grace.
const (
	heartbeat    = 300 * time.Millisecond // raft's
	linkTimeout  = time.Second
	tServe       = 2 * time.Second
	grace        = 4 * time.Second
	settle       = 300 * time.Millisecond
	deadline     = 200 * time.Millisecond // of a query
	drainTimeout = time.Second
)

// node is a name with a disk; its processes come and go. Everything but what says so is
// touched by the driver alone.
type node struct {
	w        *world
	name     string
	serverID string
	disk     *memory.Disk
	leaving  bool // it has been told to leave
	left     bool // it has left, and comes back only when told to
	diskFull bool
	loadTime time.Duration           // that its next process needs before it can be introduced
	removed  atomic.Pointer[process] // the latest one when an operator removed it: its disk is not used again
	*process                         // the latest one
}

// process is one run of a node.
type process struct {
	node    *node
	boot    uint64
	member  *member.Member
	index   atomic.Pointer[watched] // nil until it is open
	stop    context.CancelFunc
	serving atomic.Bool // clients may ask it
	serves  atomic.Bool // it has been a member, so others may ask it
	queries clients
	ended   chan struct{}
	err     error         // after ended
	killed  atomic.Bool   // by the driver
	leads   atomic.Bool   // as raft has said last
	stalled atomic.Int64  // until when its index applies nothing, in Unix nanoseconds
	told    bool          // to stop
	gone    bool          // it has ended and the driver knows
	log     raft.LogStore // its copy of the log
	stable  raft.StableStore
	network loopRecorder
	pauses  pauses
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

// stall is for how long its index will apply nothing; less than 0 = for how long it has gone on.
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

// answers reports whether anybody could get an answer from it.
func (p *process) answers() bool { return p.serves.Load() && !p.killed.Load() && !p.gone }

// running reports whether it has neither ended nor been told to.
func (p *process) running() bool { return !p.killed.Load() && !p.told && !p.gone }

func (w *world) newNode(name string) *node {
	w.servers++
	n := &node{w: w, name: name, serverID: fmt.Sprintf("%s-%d", name, w.servers)}
	n.disk = memory.New(n.serverID, w.cfg.Seed+uint64(w.servers))
	for _, other := range w.nodes {
		w.net.connect(name, other.name)
	}
	return n
}

// start begins a process of the node. An earlier one has ended.
func (n *node) start(found bool) error {
	w := n.w
	w.boots++
	folder, err := n.disk.Open()
	if err != nil {
		return err
	}
	stores, err := folder.Stores()
	if err != nil {
		return err
	}
	if err := errors.Join(folder.SetName(n.name), folder.SetClusterID(clusterID)); err != nil {
		return err
	}
	p := &process{node: n, boot: w.boots, ended: make(chan struct{}), log: stores.Log, stable: stores.Stable}
	p.network.Network = w.net.mem
	w.net.setDead(n.name, false)
	if w.cfg.LateLinks && len(w.engines) > 0 {
		w.delayLinks(n, rand.New(rand.NewPCG(w.cfg.Seed, 100+p.boot)))
	}
	logger, loadTime := w.logger(p), n.loadTime
	trans := w.raft.listen(n.name, n.serverID)
	talk := w.rumours.begin(gossip.Meta{
		Name: n.name, ServerID: n.serverID, ClusterID: clusterID, Boot: p.boot, Raft: n.name, Protocol: member.Protocol, HasData: folder.HasData(),
	})
	m, err := member.New(member.Config{
		Self:      state.Member{Name: n.name, ServerID: n.serverID, Boot: p.boot, Raft: n.name, Link: "link-" + n.name},
		ClusterID: clusterID, Found: found, Partitions: w.cfg.Partitions, Replicas: w.cfg.Replicas,
		Ingest: ingest.Config{
			RestartBackoff: time.Millisecond, RestartBackoffMax: 200 * time.Millisecond, RetryMin: 50 * time.Millisecond, RetryMax: time.Second,
			ProbeAfter: 500 * time.Millisecond, ProbeMax: 2 * time.Second, ReplayTimeout: time.Second, CursorEvery: 200 * time.Millisecond,
			AdoptTimeout: 3 * time.Second,
		},
		Deadline: deadline, TServe: tServe, LinkTimeout: linkTimeout, Heartbeat: heartbeat, Grace: w.unlessPinned(grace), Settle: w.unlessPinned(settle),
		DrainTimeout: drainTimeout, StripeFrom: w.stripeFrom(), WeighEvery: w.weighEvery(),
		StuckAfter: w.stuckAfter(), SnapshotEvery: w.cfg.SnapshotEvery, Bounded: w.bounded(p), Logger: logger, Broken: w.cfg.Broken,
	}, member.Deps{
		Links: w.net.mem, Network: &p.network, Raft: w.breakRaft(trans), Stores: stores, Gossip: talk, LowSpace: folder.LowSpace, Snapshots: folder.Files(),
		OpenIndex: func(onFault indexer.FaultHandler) (indexer.Index, error) {
			time.Sleep(loadTime)
			wrong := func(problem string) {
				if !p.killed.Load() {
					w.fail("the index of %s: %s", n.name, problem)
				}
			}
			x, err := w.openIndex(func(h indexer.Header, err error) {
				wrong(fmt.Sprint("refused (rule N7): ", err))
				onFault(h, err)
			})
			if err != nil {
				return nil, err
			}
			if w.bounded(p) {
				x = limited{x, &w.room}
			}
			watched := newWatched(x, wrong)
			p.index.Store(watched)
			if !w.cfg.Slow {
				return watched, nil
			}
			return newSlow(watched, w.cfg.Seed+p.boot, func() time.Duration { return w.net.still(n.name) }, p.stall), nil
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
				w.check(w.ledger.shows(n.name, v))
				p.pauses.note(v)
			})
			p.serves.Store(true)
			p.serving.Store(true)
			<-ctx.Done()
			p.serving.Store(false)
			p.queries.wait()
			return nil
		})
		p.err = errors.Join(p.err, trans.Close(), folder.Close())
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

// stuckAfter is in the same order. Weather may make a member seem stuck, which costs it its sources.
func (w *world) stuckAfter() time.Duration {
	if w.cfg.Holes || w.neverStuck {
		return time.Hour
	}
	return 1500 * time.Millisecond
}

// openIndex opens what the schedule asks for.
func (w *world) openIndex(onFault indexer.FaultHandler) (indexer.Index, error) {
	if w.cfg.Tree {
		return tree.Open(tree.Config{Lanes: 1, OnFault: onFault})
	}
	return reference.New(reference.Config{OnFault: onFault, EvictionLog: -1}), nil
}

// kill ends the process without a word: from now on nobody hears of it.
func (n *node) kill() {
	n.killed.Store(true)
	n.w.net.setDead(n.name, true)
	n.w.rumours.end(n.name)
	n.disk.Kill()
	n.process.stop()
	n.w.changed()
}

// shutDown ends the process in good order.
func (n *node) shutDown() {
	n.told = true
	n.process.stop()
}

// reap takes notice of a process that has ended.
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
	case n.told && (n.err == nil || errors.Is(n.err, context.Canceled)):
	case errors.Is(n.err, control.ErrRemoved):
		n.left = n.leaving
		n.w.logf("%s has been removed from the cluster and ended", n.name)
	default:
		n.w.fail("node %s ended by itself: %v", n.name, n.err)
	}
	if !n.killed.Load() {
		n.w.rumours.leave(n.name)
		n.w.rumours.end(n.name)
		n.w.changed()
	}
}

// clients are those whom a process still answers. Who counts one in does it while nothing else
// runs, so before or after the process waits for them; the lock lets the race detector see that.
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
