package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/internal/recency"
	"github.com/kvcluster/kvcluster/cluster/local"
	"github.com/kvcluster/kvcluster/cluster/member/internal/adoption"
	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/member/internal/pressure"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/replication/receive"
	"github.com/kvcluster/kvcluster/cluster/replication/send"
	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport/link"
)

// Member is one node of a cluster. New creates it and Run runs it. The methods that return or use its
// components may be called once Run has called serve.
type Member struct {
	cfg  Config // immutable once Run has set Self.Link to the listen address
	deps Deps
	log  *slog.Logger

	// These exist from New on, and synchronize themselves.
	gossip        Gossip
	admission     admission.Node
	pressureState *pressure.State
	memory        *memoryGauge
	orders        recency.Orders
	peerLog       *peerLogFilter
	watchdog      watchdog
	phase         joinPhase
	waiting       atomic.Pointer[Waiting]
	utilization   measurement[float64] // see SetUtilization
	load          measurement[[]byte]  // see SetLoad

	// Run sets each of these once, in this order.
	index      indexer.Index
	background *backgroundWork
	hub        *link.Hub
	peers      *peers.Directory
	owner      *receive.Owner
	fanout     *send.Fanout
	fences     *adoption.Fences
	snapshots  *snapshotStore
	raft       *raftlog.Log
	pressure   *pressure.Monitor
	adopter    *adoption.Adopter
	reporter   *reporter
	sizes      *sizeCollector
	control    *control.Control
	search     *search.Search
	health     *readiness
	node       *local.Node
}

// New returns a member that does nothing until Run.
func New(cfg Config, deps Deps) (*Member, error) {
	required := []any{deps.Links, deps.Network, deps.Raft, deps.Stores.Log, deps.Gossip}
	if slices.Contains(required, nil) || deps.OpenIndex == nil {
		return nil, errors.New("member: links, network, raft transport, stores, gossip and index are required")
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	cfg.MaxProtocol = cmp.Or(cfg.MaxProtocol, MaxProtocol)
	if cfg.MaxProtocol < Protocol || cfg.MaxProtocol > MaxProtocol {
		return nil, fmt.Errorf("member: invalid MaxProtocol %d: expected %d to %d", cfg.MaxProtocol, Protocol, MaxProtocol)
	}
	m := &Member{
		cfg:    cfg,
		deps:   deps,
		log:    cfg.Logger.With("component", "member", "node", cfg.Self.Name),
		gossip: deps.Gossip,
		memory: newMemoryGauge(cfg.Ingest.Process),
	}
	m.admission.Buffers.Free = m.memory.FreeForBuffers
	m.cfg.Ingest.Admission = &m.admission
	m.pressureState = pressure.NewState(cfg.Self.Name, &m.admission)
	m.peerLog = newPeerLogFilter(cfg.Self, cfg.Logger)
	m.waiting.Store(&Waiting{Reason: "starting", For: "its components to start"})
	return m, nil
}

// Run joins the cluster and calls serve once this process is a member. It shuts everything down when
// serve returns, ctx is done or a component fails. If ctx is the cause, it drains the node first.
func (m *Member) Run(ctx context.Context, serve func(ctx context.Context) error) (err error) {
	g := newComponentGroup(ctx) // stops the components in reverse order
	defer func() { err = errors.Join(err, g.Stop()) }()

	// Load the replicas of the previous process, before any peer can write to the index.
	index, err := m.openIndex(g)
	if err != nil {
		return err
	}
	if err := m.makeReplication(); err != nil {
		return err
	}
	if err := m.loadSnapshot(g); err != nil {
		return err
	}

	// Become a member. The node ingests and serves nothing before then.
	if err := m.startLinks(g); err != nil {
		return err
	}
	if err := m.openLog(g); err != nil {
		return err
	}
	if err := m.makeControl(); err != nil {
		return err
	}
	if !m.phase.begin(!m.cfg.Bootstrap && !m.raft.Used()) {
		return nil
	}
	if err := m.join(g); err != nil {
		return errors.Join(g.Cause(), err)
	}

	// Keep the loaded replicas that the log still knows, and begin to work.
	if err := m.snapshots.Restore(g.Context()); err != nil {
		return errors.Join(g.Cause(), err)
	}
	m.adopter.Start(m.control)
	if err := m.startSearch(g); err != nil {
		return err
	}
	if err := m.startIngest(g, index); err != nil {
		return err
	}
	m.startMonitors(g)
	m.waiting.Store(&Waiting{Reason: "starting", For: "the other members to report their backlogs"})
	g.Run("serve", func(ctx context.Context) error {
		m.pressure.LearnBacklogs(ctx)
		return serve(ctx)
	})

	g.OnStop("leadership", m.transferLeadership)
	<-g.Context().Done()
	if ctx.Err() != nil && g.Cause() == nil {
		m.drain()
	}
	return nil
}
