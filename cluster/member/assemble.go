package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/local"
	"github.com/kvcluster/kvcluster/cluster/member/internal/adoption"
	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/member/internal/pressure"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/replication/receive"
	"github.com/kvcluster/kvcluster/cluster/replication/send"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/cluster/snapshot"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport/link"
)

// This file has the steps of Run that create components, in their order.

// openIndex returns the caller's own index, which Node().Index() exposes.
func (m *Member) openIndex(g *componentGroup) (indexer.Index, error) {
	index, err := m.deps.OpenIndex(func(h indexer.Header, err error) { m.snapshots.OnFault(h, err) })
	if err != nil {
		return nil, err
	}
	g.OnStop("close index", index.Close)
	m.index = index

	// Background work uses the index, so it ends just before that is closed.
	m.background = newBackgroundWork()
	g.Defer(m.background.Stop)
	return index, nil
}

// view lets components that are created before control read the replicated state later.
func (m *Member) view() *state.View { return m.control.View() }

// linkHandler dispatches link events: incoming ones to the owner, and outgoing ones to the fanout.
type linkHandler struct {
	*receive.Owner
	*send.Fanout
}

// makeReplication creates the links, and the components that receive and send frames over them.
func (m *Member) makeReplication() (err error) {
	handler := &linkHandler{}
	m.hub, err = m.newHub(handler)
	if err != nil {
		return err
	}
	m.peers = peers.New(peers.Deps{
		Self:      m.cfg.Self.Name,
		ClusterID: m.cfg.ClusterID,
		Gossip:    m.gossip,
		Hub:       m.hub,
		View:      m.view,
		Log:       m.log,
	})
	m.owner, err = m.newOwner()
	if err != nil {
		return err
	}
	m.fanout, err = m.newFanout()
	if err != nil {
		return err
	}
	handler.Owner = m.owner
	handler.Fanout = m.fanout
	m.fences = adoption.NewFences(m.owner)
	return nil
}

func (m *Member) newHub(handler link.Handler) (*link.Hub, error) {
	cfg := link.Config{
		Name:      m.cfg.Self.Name,
		Cluster:   m.cfg.ClusterID,
		Boot:      m.cfg.Self.Boot,
		Bind:      m.cfg.Self.Link,
		Timeout:   m.cfg.LinkTimeout,
		Errors:    map[string]error{},
		Congested: m.pressureState.ExplainsSilence,
		Logger:    m.peerLog.Logger(),
	}
	maps.Copy(cfg.Errors, control.CallErrors())
	maps.Copy(cfg.Errors, receive.Errors())
	return link.New(cfg, m.deps.Links, handler)
}

func (m *Member) newOwner() (*receive.Owner, error) {
	cfg := receive.Config{
		Name:      m.cfg.Self.Name,
		Index:     m.index,
		Links:     m.hub,
		Broken:    m.peers.RequestResync,
		Buffers:   &m.admission.Buffers,
		DumpBytes: peers.MaxDump,
		Logger:    m.cfg.Logger,
		FlushLocal: func(ctx context.Context, g indexer.GroupID, s indexer.Slot) error {
			return m.fanout.FlushLocal(ctx, g, s)
		},
	}
	return receive.New(cfg)
}

func (m *Member) newFanout() (*send.Fanout, error) {
	cfg := send.Config{
		Name:      m.cfg.Self.Name,
		Boot:      m.cfg.Self.Boot,
		Index:     m.index,
		Owner:     m.owner,
		Links:     m.hub,
		Alive:     m.peers.Available,
		Admission: &m.admission,
		Throttle:  m.cfg.ResyncRate,
		Renew:     m.renew,
		Logger:    m.cfg.Logger,
		Report: func(ctx context.Context, r state.Report) error {
			res, err := m.control.Propose(ctx, state.Command{Report: &r})
			return errors.Join(err, res.Err())
		},
	}
	if m.cfg.TServe > 0 {
		cfg.Linger = m.cfg.TServe + m.cfg.TServe/5 // the same margin as between the default linger and the default lease
	}
	return send.New(cfg)
}

// renewTimeout limits one attempt to renew a slot. The fanout repeats its request.
const renewTimeout = 10 * time.Second

// renew implements send.Config.Renew.
func (m *Member) renew(group indexer.GroupID, slot indexer.Slot, incarnation uint64) {
	m.background.Go(func(running context.Context) {
		ctx, cancel := context.WithTimeout(running, renewTimeout)
		defer cancel()
		err := m.node.Renew(ctx, uint32(group), uint32(slot), incarnation)
		if err != nil && running.Err() == nil {
			m.log.Warn("a slot cannot start over yet", "group", group, "slot", slot, "incarnation", incarnation, "error", err)
		}
	})
}

func (m *Member) loadSnapshot(g *componentGroup) error {
	m.snapshots = newSnapshotStore(snapshotStoreDeps{
		Dir:      m.deps.Snapshots,
		Every:    m.cfg.SnapshotEvery,
		Identity: snapshot.Header{ClusterID: m.cfg.ClusterID, ServerID: m.cfg.Self.ServerID},
		Peers:    m.peers,
		Index:    m.index,
		Owner:    m.owner,
		Memory:   m.memory,
		Orders:   &m.orders,
		DiskFull: m.DiskFull,
		Log:      m.log,
	})
	g.Defer(m.snapshots.Close)
	m.waiting.Store(&Waiting{Reason: "loading", For: "the index snapshot to load"})
	return m.snapshots.Load(g.Context())
}

func (m *Member) startLinks(g *componentGroup) error {
	for method, handler := range m.owner.Methods() {
		m.peers.Handle(method, m.snapshots.AfterRestore(handler))
	}
	m.peers.Handle(adoption.MethodHandover, m.snapshots.AfterRestore(m.fences.ServeHandover))
	m.peers.Handle(wire.MethodResyncRequest, m.fanout.ServeResyncRequest)

	address, err := m.hub.Listen()
	if err != nil {
		return fmt.Errorf("listen for other nodes: %w", err)
	}
	m.cfg.Self.Link = address
	g.Run("links", m.hub.Run)
	return nil
}

func (m *Member) openLog(g *componentGroup) (err error) {
	cfg := raftlog.Config{ServerID: m.cfg.Self.ServerID, Heartbeat: m.cfg.Heartbeat, Logger: m.peerLog.Logger()}
	forwarder := control.NewForwarder(m.hub, m.gossip)
	m.raft, err = raftlog.Open(cfg, m.deps.Stores, m.deps.Raft, forwarder)
	if err != nil {
		return err
	}
	g.OnStop("log", m.raft.Close)
	forwarder.Serve(m.raft)
	m.raft.Subscribe(m.peerLog.NoteView)
	return nil
}

// syncLog returns once this node has applied all that Raft had committed at the call.
func (m *Member) syncLog(ctx context.Context) error {
	index, err := m.control.ReadIndex(ctx)
	if err != nil {
		return err
	}
	return m.raft.WaitApplied(ctx, index)
}

// makeControl creates control, and the components that inform its decisions.
func (m *Member) makeControl() (err error) {
	m.pressure = pressure.NewMonitor(m.pressureState, pressure.Deps{
		Boot:        m.cfg.Self.Boot,
		Peers:       m.peers,
		Hub:         m.hub,
		Raft:        m.raft,
		Stalled:     m.watchdog.Stalled,
		Utilization: m.utilization.read,
	})
	m.pressure.ServeLatestNotice()
	m.gossip.Vouch(m.pressure.Vouch)
	m.adopter = adoption.New(adoption.Deps{
		Peers:     m.peers,
		Fences:    m.fences,
		Fanout:    m.fanout,
		Admission: &m.admission,
		Pressure:  m.pressure,
		Go:        m.background.Go,
		Grace:     cmp.Or(m.cfg.Grace, control.DefaultGrace),
		Log:       m.log,
	})
	m.reporter = newReporter(reporterDeps{
		Peers:  m.peers,
		Index:  m.index,
		Fanout: m.fanout,
		Memory: m.memory.Latest,
		Load:   m.load.read,
	})
	m.sizes = newSizeCollector(sizeCollectorDeps{
		WeighEvery: m.cfg.WeighEvery,
		StripeFrom: m.cfg.StripeFrom,
		Peers:      m.peers,
		Reporter:   m.reporter,
		Background: m.background,
		Log:        m.log,
	})
	cfg := control.Config{
		Self:        m.cfg.Self,
		ClusterID:   m.cfg.ClusterID,
		MaxProtocol: m.cfg.MaxProtocol,
		Grace:       m.cfg.Grace,
		Settle:      m.cfg.Settle,
		RemoveAfter: m.cfg.RemoveAfter,
		StuckAfter:  m.cfg.StuckAfter,
		WeighEvery:  m.cfg.WeighEvery,
		DrainDelay:  m.cfg.DrainDelay,
		Logger:      m.cfg.Logger,
	}
	m.control, err = control.New(cfg, control.Deps{
		Log:      m.raft,
		Gossip:   m.gossip,
		Calls:    m.hub,
		Node:     controlNode{m},
		Pressure: m.pressure,
		Sizes:    m.sizes,
	})
	return err
}

// controlNode implements control.Node.
type controlNode struct{ m *Member }

func (n controlNode) LowSpace() bool             { return n.m.deps.LowSpace != nil && n.m.deps.LowSpace() }
func (n controlNode) Stalled() string            { return n.m.watchdog.Stalled() }
func (n controlNode) Unreached() []string        { return n.m.adopter.Unreached() }
func (n controlNode) Relay(member string) string { return n.m.hub.Relay(member) }

func (m *Member) startSearch(g *componentGroup) (err error) {
	cfg := search.Config{
		Name:       m.cfg.Self.Name,
		Boot:       m.cfg.Self.Boot,
		Deadline:   m.cfg.Deadline,
		TServe:     m.cfg.TServe,
		StaleReads: m.cfg.StaleReads,
		Logger:     m.cfg.Logger,
	}
	m.search, err = search.New(cfg, search.Deps{
		Index:       m.index,
		Owner:       m.owner,
		View:        m.control.View,
		ReadIndex:   m.control.ReadIndex,
		WaitApplied: m.raft.WaitApplied,
		Alive:       m.peers.Available,
		Lag:         m.hub.Lag,
		CaughtUp:    func() time.Time { return m.pressure.CaughtUp() },
		Peek:        m.peers.Peek,
		Ask:         m.hub.Ask,
		AskBatched:  m.hub.AskBatched,
		Flush:       m.hub.FlushCalls,
		Handle: func(method string, fn func(context.Context, string, []byte) ([]byte, error)) {
			m.hub.Handle(method, fn)
		},
		HandleQuickly: func(method string, fn func(string, []byte) ([]byte, bool)) {
			m.hub.HandleQuickly(method, fn)
		},
	})
	if err != nil {
		return err
	}
	m.control.Subscribe(m.search.NoteView)
	m.health = newReadiness(readinessDeps{
		ServerID:   m.cfg.Self.ServerID,
		Peers:      m.peers,
		Hub:        m.hub,
		Raft:       m.raft,
		Search:     m.search,
		Watchdog:   &m.watchdog,
		Background: m.background,
	})
	g.Run("search", m.search.Run)
	g.Defer(m.search.Close)
	return nil
}

// startIngest starts the local.Node, which also runs the owner and the fanout, and keeps it within its memory.
func (m *Member) startIngest(g *componentGroup, index indexer.Index) (err error) {
	owners := newOwnersMemory(m.peers, m.reporter)
	cfg := local.Config{Name: m.cfg.Self.Name, Boot: m.cfg.Self.Boot, Ingest: m.cfg.Ingest}
	m.node, err = local.New(cfg, local.Deps{
		Log:     m.control,
		Index:   index,
		Network: m.deps.Network,
		Logger:  m.cfg.Logger,
		Spread: &local.Spread{
			Fanout:       m.fanout,
			Owner:        m.owner,
			Failover:     m.adopter,
			Succession:   newSuccession(m.peers, &m.orders),
			Ready:        m.adopter.Ready,
			AwaitsOwners: m.adopter.AwaitsOwners,
			Urgent:       m.pressure.Struggles,
			OwnersUsage:  owners.Usage,
			Sync:         m.syncLog,
			Quiet:        m.depart,
			ForgetGroup:  m.owner.ForgetGroup,
			Cursor:       func(c stream.Cursor) { m.fanout.QueueCursor(wireCursor(c)) },
		},
	})
	if err != nil {
		return err
	}
	m.memory.Attach(m.node.Ingest())
	m.reporter.Serve(m.search)
	limiter := newMemoryLimiter(m.peers, m.node.Ingest(), m.index, m.log)
	uses := newUseSampler(m.peers, m.node.Ingest(), m.index)

	g.Run("node", m.node.Run)
	g.Run("owners' memory", owners.Run)
	g.Run("memory limit", limiter.Run)
	g.Run("uses", uses.Run)
	return nil
}

func wireCursor(c stream.Cursor) wire.Cursor {
	return wire.Cursor{
		SlotIncarnation: wire.SlotIncarnation{Group: c.Group, Slot: c.Slot, Incarnation: c.Incarnation},
		AssignmentEpoch: c.AssignmentEpoch,
		Sequence:        c.Sequence,
		Digest:          c.Digest,
	}
}

// startMonitors starts the periodic work that watches and maintains a running node.
func (m *Member) startMonitors(g *componentGroup) {
	engines := newReachMonitor(reachDeps{
		Self:       m.cfg.Self.Name,
		Ingest:     m.node.Ingest(),
		Log:        m.control,
		Calls:      m.hub,
		Alive:      m.peers.Alive,
		Overloaded: m.pressure.Overloaded,
		Logger:     m.cfg.Logger,
	})
	m.pressure.Attach(m.node, engines.Unreachable)
	watched := watchedParts{
		Lanes: m.index,
		Loops: m.node.Ingest(),
		Owner: m.owner,
		Hub:   m.hub,
		Raft:  m.raft,
		Log:   m.log,
	}
	sweeper := sweeper{Peers: m.peers, Owner: m.owner, Raft: m.raft, Sync: m.syncLog, Log: m.log}

	g.Run("reach", engines.Run)
	g.Run("watchdog", func(ctx context.Context) error { return m.watchdog.Run(ctx, watched) })
	g.Run("pressure", m.pressure.Run)
	g.Run("losses", lossSharer{Peers: m.peers, Ingest: m.node.Ingest()}.Run)
	g.Run("warm-up", m.health.Run)
	g.Run("leftovers", sweeper.Run)
	g.Run("snapshots", m.snapshots.Run)
}
