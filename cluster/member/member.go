package member

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster"
	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/copywire"
	"github.com/kvcluster/kvcluster/cluster/fanout"
	"github.com/kvcluster/kvcluster/cluster/ingest"
	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/internal/reach"
	"github.com/kvcluster/kvcluster/cluster/owner"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport/link"
)

// Member is one node of a cluster. New creates it and Run runs it. The methods that return or use its
// components may be called once Run has called serve.
type Member struct {
	cfg    Config // immutable once Run has set Self.Link to the listen address
	deps   Deps
	gossip CompleteGossip
	log    *slog.Logger

	// Run sets each component once, during startup.
	index   indexer.Index
	hub     *link.Hub
	owner   *owner.Owner
	fanout  *fanout.Fanout
	raft    *raftlog.Log
	control *control.Control
	search  *search.Search
	node    *cluster.Node

	liveNodes    atomic.Pointer[map[string]bool] // the set behind seemsAlive, by name; see updateLiveNodes
	waiting      atomic.Pointer[Waiting]         // see Waiting
	notices      notices                         // backlogs of other members
	stalled      atomic.Pointer[string]          // see Stalled
	stalledSince atomic.Pointer[time.Time]       // nil unless stalled
	entry        atomic.Int32                    // outside, joining, inside or ended

	// runCtx is cancelled when Run returns. Run then waits for the background goroutines in pending.
	runCtx  context.Context
	pending sync.WaitGroup
	// The remaining fields synchronize themselves, except for began.
	admission   admission.Node
	transitLag  atomic.Int64 // see samplePressure
	latestRoles atomic.Pointer[roles]
	utilization atomic.Pointer[func() float64] // see SetUtilization
	ingest      atomic.Pointer[ingest.Manager] // for components that start before it
	reach       atomic.Pointer[reach.Monitor]
	snapshots   snapshotState
	shed        shedding
	usage       ownersUsage
	sizes       sizing
	fenced      atomic.Uint64 // index of the latest view whose fences the owner has
	warmUp      warmUp
	survey      survey
	draining    atomic.Bool // set when the shutdown drain begins
	began       time.Time   // when ingest and search started; written once, before fenced becomes nonzero
}

// New returns a member that does nothing until Run.
func New(cfg Config, deps Deps) (*Member, error) {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if deps.Links == nil || deps.Network == nil || deps.Raft == nil || deps.Gossip == nil || deps.OpenIndex == nil || deps.Stores.Log == nil {
		return nil, errors.New("member: links, network, raft transport, stores, gossip and index are required")
	}
	if cfg.MaxProtocol == 0 {
		cfg.MaxProtocol = MaxProtocol
	}
	if cfg.MaxProtocol < Protocol || cfg.MaxProtocol > MaxProtocol {
		return nil, fmt.Errorf("member: invalid MaxProtocol %d: expected %d to %d", cfg.MaxProtocol, Protocol, MaxProtocol)
	}
	m := &Member{cfg: cfg, deps: deps, gossip: adaptGossip(deps.Gossip), log: cfg.Logger.With("component", "member", "node", cfg.Self.Name)}
	m.cfg.Ingest.Admission, m.admission.Buffers.Free = &m.admission, m.freeForBuffers
	m.snapshots.restored = make(chan struct{})
	m.sizes.writes.at, m.sizes.writes.rates = time.Now(), map[stripeKey]float64{}
	m.liveNodes.Store(&map[string]bool{})
	m.waitFor(Waiting{Reason: "starting", For: "its components to start"})
	return m, nil
}

// handler dispatches link events: incoming ones to the owner, and outgoing ones to the fanout.
type handler struct {
	*owner.Owner
	*fanout.Fanout
}

// Run joins the cluster and calls serve once this process is a member. It shuts everything down when
// serve returns, ctx is done or a component fails. If ctx is the cause, it drains the node first.
func (m *Member) Run(ctx context.Context, serve func(ctx context.Context) error) (err error) {
	closing := func(what string, fn func() error) {
		if cerr := fn(); cerr != nil {
			err = errors.Join(err, fmt.Errorf("close %s: %w", what, cerr))
		}
	}
	m.index, err = m.deps.OpenIndex(m.onFault)
	if err != nil {
		return err
	}
	defer closing("index", m.index.Close)
	runCtx, end := context.WithCancel(context.Background())
	m.runCtx = runCtx
	defer m.pending.Wait()
	defer end()
	if err := m.makeParts(); err != nil {
		return err
	}
	m.waitFor(Waiting{Reason: "loading", For: "the index snapshot to load"})
	if err := m.load(ctx); err != nil {
		return err
	}
	defer m.snapshots.loaded.Close()
	g := newGroup(ctx)
	defer func() { err = errors.Join(err, g.stop()) }()

	if m.cfg.Self.Link, err = m.hub.Listen(); err != nil {
		return fmt.Errorf("listen for other nodes: %w", err)
	}
	g.run("links", m.hub.Run)
	m.gossip.Vouch(m.vouch)
	forwarder := control.NewForwarder(m.hub, peers{g: m.deps.Gossip})
	raftConfig := raftlog.Config{ServerID: m.cfg.Self.ServerID, Heartbeat: m.cfg.Heartbeat, Logger: m.cfg.Logger}
	if err := m.cfg.breakRules("raftlog", raftConfig.Break); err != nil {
		return err
	}
	m.raft, err = raftlog.Open(raftConfig, m.deps.Stores, m.deps.Raft, forwarder)
	if err != nil {
		return err
	}
	g.onStop("log", m.raft.Close)
	forwarder.Serve(m.raft)
	m.control, err = control.New(control.Config{
		Self: m.cfg.Self, ClusterID: m.cfg.ClusterID, Protocol: Protocol, MaxProtocol: m.cfg.MaxProtocol, Grace: m.cfg.Grace, Settle: m.cfg.Settle,
		RemoveAfter: m.cfg.RemoveAfter, StuckAfter: m.cfg.StuckAfter, WeighEvery: m.cfg.WeighEvery, DrainDelay: m.cfg.DrainDelay, Logger: m.cfg.Logger,
	}, control.Deps{Log: m.raft, Gossip: peers{m.deps.Gossip, m.deps.Gossip.Watch()}, Calls: m.hub, Relay: m.hub.Relay, LowSpace: m.deps.LowSpace, Stalled: m.Stalled, Unreached: m.unreached, Intake: m.intake, Behind: m.behind, Slow: m.slow, Adopting: m.adopting, Cause: m.notices.cause, Congested: m.underPressure, Weights: m.weights, Loads: m.loads, Room: m.room})
	if err != nil {
		return err
	}
	if !m.enter() {
		return nil
	}
	// After the announcement, the leader may admit this node.
	if err := m.announce(m.cfg.ClusterID); err != nil {
		return err
	}
	if m.cfg.Found {
		m.waitFor(Waiting{Reason: "founding", For: "the Raft log to start"})
		_, err := control.Found(ctx, m.raft, peers{g: m.deps.Gossip}, control.Founding{
			First: m.cfg.Self, ClusterID: m.cfg.ClusterID, Partitions: m.cfg.Partitions, Replicas: m.cfg.Replicas, Protocol: m.cfg.MaxProtocol,
		})
		if err != nil && !errors.Is(err, raftlog.ErrFounded) {
			return err
		}
	}
	g.run("peers", m.followPeers)
	g.run("control", m.control.Run)
	if err := m.awaitMembership(g.ctx); err != nil {
		return errors.Join(g.cause(), err)
	}
	if err := m.restoreReplicas(g.ctx); err != nil {
		return errors.Join(g.cause(), err)
	}
	m.began = time.Now()
	if err := m.makeNode(); err != nil {
		return err
	}
	m.ingest.Store(m.node.Ingest())
	m.hub.Handle(methodShed, m.serveShed)
	m.hub.Handle(methodCacheSizes, m.serveCacheSizes)
	m.hub.Handle(methodLimitCaches, m.serveLimitCaches)
	g.run("search", m.search.Run)
	g.onStop("searchers", func() error { m.search.Close(); return nil })
	g.run("node", m.node.Run)
	m.reach.Store(m.newReachMonitor())
	g.run("reach", m.reach.Load().Run)
	g.run("watchdog", m.watchProgress)
	g.run("backlogs", m.announceBacklogs)
	g.run("losses", m.shareLosses)
	g.run("owners' memory", m.pollOwnersUsage)
	g.run("warm-up", m.watchWarmUp)
	g.run("leftovers", m.sweepLeftovers)
	g.run("snapshots", m.saveEvery)
	if m.cfg.Bounded {
		g.run("memory bound", m.enforceMemoryLimit)
	}
	g.run("serve", serve)
	g.onStop("lead", m.handOver)
	<-g.ctx.Done()
	if ctx.Err() != nil && g.cause() == nil {
		m.drain()
	}
	return nil
}

// makeParts creates the components that depend only on the index: the link hub, owner and fanout.
func (m *Member) makeParts() error {
	calls := map[string]error{}
	maps.Copy(calls, control.CallErrors())
	maps.Copy(calls, owner.Errors())
	h := &handler{}
	links := link.Config{
		Name: m.cfg.Self.Name, Cluster: m.cfg.ClusterID, Boot: m.cfg.Self.Boot, Bind: m.cfg.Self.Link,
		Timeout: m.cfg.LinkTimeout, Errors: calls, Congested: m.pressed, Logger: m.cfg.Logger,
	}
	ownerConfig := owner.Config{
		Name: m.cfg.Self.Name, Index: m.index, Broken: m.requestResync, Buffers: &m.admission.Buffers, DumpBytes: maxDump, Logger: m.cfg.Logger,
		FlushLocal: func(ctx context.Context, g indexer.GroupID, s indexer.Slot) error {
			return m.fanout.FlushLocal(ctx, g, s)
		},
	}
	fanoutConfig := fanout.Config{
		Name: m.cfg.Self.Name, Boot: m.cfg.Self.Boot, Index: m.index, Throttle: m.cfg.CopyRate, Logger: m.cfg.Logger,
		Report: func(ctx context.Context, r state.Report) error {
			res, err := m.control.Propose(ctx, state.Command{Report: &r})
			return errors.Join(err, res.Err())
		},
		Alive: m.seemsAlive, Admission: &m.admission,
		Renew: func(g indexer.GroupID, s indexer.Slot, incarnation uint64) {
			m.renew(uint32(g), uint32(s), incarnation)
		},
	}
	if m.cfg.TServe > 0 {
		fanoutConfig.Linger = m.cfg.TServe + m.cfg.TServe/5 // the same margin as between the default linger and the default lease
	}
	err := errors.Join(m.cfg.breakRules("link", links.Break), m.cfg.breakRules("owner", ownerConfig.Break), m.cfg.breakRules("fanout", fanoutConfig.Break))
	if err != nil {
		return err
	}
	if m.hub, err = link.New(links, m.deps.Links, h); err != nil {
		return err
	}
	ownerConfig.Links = m.hub
	if m.owner, err = owner.New(ownerConfig); err != nil {
		return err
	}
	fanoutConfig.Owner, fanoutConfig.Links = m.owner, m.hub
	if m.fanout, err = fanout.New(fanoutConfig); err != nil {
		return err
	}
	h.Owner, h.Fanout = m.owner, m.fanout
	for method, fn := range m.owner.Methods() {
		m.hub.Handle(method, m.afterRestore(fn))
	}
	m.hub.Handle(methodAdoptHandover, m.afterRestore(m.serveAdoptHandover))
	m.hub.Handle(copywire.MethodRefill, m.fanout.ServeRefill)
	return nil
}

// makeNode creates the components that need the replicated state: search and the cluster.Node.
func (m *Member) makeNode() (err error) {
	name := m.cfg.Self.Name
	searchConfig := search.Config{
		Name: name, Boot: m.cfg.Self.Boot, Deadline: m.cfg.Deadline, TServe: m.cfg.TServe, StaleReads: m.cfg.StaleReads, Logger: m.cfg.Logger,
	}
	if err := m.cfg.breakRules("search", searchConfig.Break); err != nil {
		return err
	}
	m.control.Subscribe(m.fences())
	m.search, err = search.New(searchConfig, search.Deps{
		View: m.control.View, Index: m.index, Owner: m.owner, Ask: m.hub.Ask, AskBatched: m.hub.AskBatched, Flush: m.hub.FlushCalls,
		Handle: func(method string, fn func(context.Context, string, []byte) ([]byte, error)) {
			m.hub.Handle(method, fn)
		},
		HandleQuickly: func(method string, fn func(string, []byte) ([]byte, bool)) { m.hub.HandleQuickly(method, fn) },
		Alive:         m.seemsAlive,
		ReadIndex:     m.control.ReadIndex, WaitApplied: m.raft.WaitApplied, Peek: m.peek,
	})
	if err != nil {
		return err
	}
	m.control.Subscribe(m.search.NoteView)
	m.hub.Handle(methodConnectivity, m.serveConnectivity)
	m.hub.Handle(methodBehind, m.serveBehind)
	m.hub.Handle(methodMemory, m.serveMemory)
	m.hub.Handle(methodSizes, m.serveSizes)
	m.hub.Handle(methodUsage, m.serveUsage)
	m.usage.wanted = make(chan struct{}, 1)
	m.node, err = cluster.New(cluster.Config{Name: name, Boot: m.cfg.Self.Boot, Ingest: m.cfg.Ingest}, cluster.Deps{
		Log: m.control, Index: m.index, Network: m.deps.Network, Logger: m.cfg.Logger,
		Spread: &cluster.Spread{
			Fanout: m.fanout, Owner: m.owner, Takeover: &adopter{m: m}, Quiet: m.depart,
			Sync: m.syncLog, Ready: func() bool { return len(m.unreached()) == 0 }, OwnersUsage: m.usage.get,
			Cursor: func(c ingest.Cursor) {
				m.fanout.AppendCursor(copywire.Cursor{
					SlotLife: copywire.SlotLife{Group: c.Group, Slot: c.Slot, Life: c.Life}, Tenure: c.Tenure, Sequence: c.Sequence, Digest: c.Digest,
				})
			},
		},
	})
	return err
}

// announce publishes this node's cluster ID, addresses and highest protocol version in gossip.
func (m *Member) announce(cluster string) error {
	meta := m.deps.Gossip.Meta()
	meta.ClusterID, meta.Link, meta.Raft, meta.HTTP = cluster, m.cfg.Self.Link, m.cfg.Self.Raft, m.cfg.Self.HTTP
	meta.MaxProtocol = m.cfg.MaxProtocol
	return m.deps.Gossip.SetMeta(meta)
}

// requestResync notifies a slot's ingest node that the replica on this node has gone out of sync.
func (m *Member) requestResync(ctx context.Context, peer string, h indexer.Header) error {
	_, err := m.callMember(ctx, peer, copywire.MethodRefill, m.fanout.ServeRefill, copywire.AppendRefill(nil, h))
	return err
}

// syncLog implements cluster.Spread.Sync.
func (m *Member) syncLog(ctx context.Context) error {
	index, err := m.control.ReadIndex(ctx)
	if err != nil {
		return err
	}
	return m.raft.WaitApplied(ctx, index)
}

// renewTimeout limits one attempt to renew a slot. The fanout repeats its request.
const renewTimeout = 10 * time.Second

func (m *Member) renew(group, slot uint32, incarnation uint64) {
	m.pending.Go(func() {
		ctx, cancel := context.WithTimeout(m.runCtx, renewTimeout)
		defer cancel()
		if err := m.node.Renew(ctx, group, slot, incarnation); err != nil && m.runCtx.Err() == nil {
			m.log.Warn("a slot cannot start over yet", "group", group, "slot", slot, "life", incarnation, "error", err)
		}
	})
}

// maxDump limits the size of one peer's dump of one slot, in bytes.
const maxDump = 512 << 20

// caller returns a function for RPCs to one peer.
func (m *Member) caller(peer string) copywire.Caller {
	return func(ctx context.Context, method string, req []byte) ([]byte, error) {
		return m.hub.Call(ctx, peer, method, req)
	}
}

// callMember makes an RPC to a member, or calls the method's handler if the member is this node.
func (m *Member) callMember(ctx context.Context, name, method string, handler link.CallHandler, req []byte) ([]byte, error) {
	if name == m.cfg.Self.Name {
		return handler(ctx, name, req)
	}
	return m.hub.Call(ctx, name, method, req)
}

// peek implements search.Deps.Peek. It fails if the peer omits a requested partition.
func (m *Member) peek(ctx context.Context, peer string, g indexer.GroupID, s indexer.Slot, incarnation uint64, partitions []indexer.PartitionID, visit func(indexer.PartitionID, indexer.Stretch) error) error {
	replicas, err := copywire.Peek(ctx, m.caller(peer), copywire.PeekRequest{SlotLife: copywire.SlotLife{Group: g, Slot: s, Life: incarnation}, Partitions: partitions}, maxDump)
	if err != nil {
		return err
	}
	have := map[indexer.PartitionID]bool{}
	for _, c := range replicas {
		have[c.Partition] = true
		for _, st := range c.Stretches {
			if err := visit(c.Partition, st); err != nil {
				return err
			}
		}
	}
	for _, p := range partitions {
		if !have[p] {
			return fmt.Errorf("%s has no complete copy of slot %d in partition %d", peer, s, p)
		}
	}
	return nil
}

// alive reports whether a node is alive in gossip.
func (m *Member) alive(name string) bool {
	return slices.ContainsFunc(m.deps.Gossip.Peers(), func(p control.Peer) bool { return p.Name == name && p.Alive })
}

// seemsAlive is a cached version of alive that is cheap enough for every read. It is also false for
// another member that is stuck or isolated by a quarantine.
func (m *Member) seemsAlive(name string) bool { return (*m.liveNodes.Load())[name] }

// updateLiveNodes recomputes the set behind seemsAlive. followPeers calls it after gossip and view changes.
func (m *Member) updateLiveNodes() {
	v, liveNodes := m.control.View(), map[string]bool{}
	for _, p := range m.deps.Gossip.Peers() {
		if x, _ := v.Member(p.Name); p.Alive && (x.Stuck == "" && !x.Quarantine.Isolated() || p.Name == m.cfg.Self.Name) {
			liveNodes[p.Name] = true
		}
	}
	m.liveNodes.Store(&liveNodes)
}
