package node

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/disk"
	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/member"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/cluster/snapshot"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/metric"
	"github.com/kvcluster/kvcluster/router/server"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/zmtp"
)

// raftConnections is the size of the connection pool per Raft server. raftTimeout bounds one Raft RPC.
const (
	raftConnections = 3
	raftTimeout     = 10 * time.Second
)

// joinTimeout bounds the first contact with a cluster.
const joinTimeout = 30 * time.Second

// memberProcess holds the resources of a running member: its data directory, sockets and index.
type memberProcess struct {
	cfg     Config
	logger  *slog.Logger
	closers []func() error // in the order of opening

	// open sets these.
	libraries *librarySink
	dataDir   *disk.Dir
	stores    raftlog.Stores
	start     *startup
	srv       *server.Server
	takeIndex func(indexer.FaultHandler) (indexer.Index, error) // passes the open index to the member, which closes it
	plan      *addressPlan
	self      state.Member
	raftNet   *raftlog.Wire
	gossip    *gossip.Gossip
	gossiping context.Context // ends when gossip stops, which is after the member has

	// join sets these.
	clusterID string
	isNew     bool // the data directory was empty
	bootstrap bool // this node creates the cluster
}

// runMember runs a cluster member. It opens the data directory and the sockets, and leaves the rest to
// package member.
func runMember(ctx context.Context, cfg Config, sockets transport.Network, logger *slog.Logger) (err error) {
	p := &memberProcess{cfg: cfg, logger: logger}
	defer func() { err = errors.Join(err, p.close()) }()
	if err := p.open(ctx); err != nil {
		return err
	}
	m, err := p.join(ctx, sockets)
	if err != nil {
		return err
	}
	running, withdrawn, stop := memberContext(ctx, m, cfg.Cluster)
	defer stop()
	err = m.Run(running, func(ctx context.Context) error { return p.serve(ctx, m) })
	switch {
	case withdrawn.Load() && (err == nil || errors.Is(err, control.ErrRemoved)):
		return nil
	case errors.Is(err, control.ErrLeft):
		// Exit successfully, so that a service manager does not restart the process.
		logger.Info("this node has left the cluster", "data", p.dataDir.Dir())
		return nil
	case err == nil && len(m.Control().View().Members) > 1:
		logger.Info("this node is still a member: restart it with the same data directory, or run kvcluster remove "+cfg.Name, "name", cfg.Name, "data", p.dataDir.Dir())
	}
	return err
}

// open performs the steps that can fail at startup. They come before the join, at which a node receives partitions.
func (p *memberProcess) open(ctx context.Context) (err error) {
	if p.libraries, err = libraryMetrics(); err != nil {
		return fmt.Errorf("set up Raft and gossip metrics: %w", err)
	}
	if err := p.openDataDir(); err != nil {
		return err
	}
	// The HTTP port opens first if it can, so that it reports a wait for the other addresses.
	awaitPlan := sync.OnceValues(func() (*addressPlan, error) {
		return planAddresses(ctx, p.cfg.Cluster, p.dataDir.HasData(), systemNetwork, p.start.waitReporter(p.logger))
	})
	if err := p.openHTTP(ctx, awaitPlan); err != nil {
		return err
	}
	if err := p.openIndex(); err != nil {
		return err
	}
	if p.plan, err = awaitPlan(); err != nil {
		return err
	}
	if err := p.openRaft(); err != nil {
		return err
	}
	return p.startGossip(ctx)
}

func (p *memberProcess) onClose(closer func() error) { p.closers = append(p.closers, closer) }

// close releases whatever open has opened, in reverse order.
func (p *memberProcess) close() (err error) {
	for _, closer := range slices.Backward(p.closers) {
		err = errors.Join(err, closer())
	}
	return err
}

func (p *memberProcess) openDataDir() (err error) {
	if p.dataDir, err = disk.Open(p.cfg.Cluster.Data, p.logger); err != nil {
		return err
	}
	p.onClose(func() error { return closeDataDir(p.dataDir.Close) })
	if p.stores, err = p.dataDir.Stores(); err != nil {
		return err
	}
	if err := p.dataDir.SetName(p.cfg.Name); err != nil {
		return err
	}
	p.start = &startup{cfg: p.cfg, began: time.Now(), stored: storedWorkers(p.stores, p.logger)}
	p.start.noteLabel(p.cfg.Cluster, p.dataDir.HasData(), p.logger)
	if p.cfg.OnStoredWorkers != nil {
		// p.start.stored must not keep this view, because the log may grow before a quorum is lost.
		if view := storedWorkers(p.stores, p.logger)(); view != nil {
			p.cfg.OnStoredWorkers(view)
		}
	}
	return nil
}

func (p *memberProcess) openHTTP(ctx context.Context, awaitPlan func() (*addressPlan, error)) (err error) {
	listen := p.cfg.Router
	if listen.Address, err = httpAddress(ctx, listen.Address, awaitPlan, p.start.waitReporter(p.logger)); err != nil {
		return err
	}
	if p.srv, err = server.Listen(ctx, listen, p.start.waits, p.logger); err != nil {
		return err
	}
	p.onClose(func() error {
		p.srv.Close()
		return nil
	})
	if p.cfg.OnMemberPort != nil {
		p.cfg.OnMemberPort(p.srv.Address())
	}
	return nil
}

// openIndex opens the index before its fault handler exists. The member supplies the handler before the first write.
func (p *memberProcess) openIndex() error {
	var onFault atomic.Pointer[indexer.FaultHandler] // nil until the member has taken the index
	idx, err := openIndex(p.cfg, p.logger, func(h indexer.Header, err error) { (*onFault.Load())(h, err) })
	if err != nil {
		return err
	}
	p.takeIndex = func(handler indexer.FaultHandler) (indexer.Index, error) {
		onFault.Store(&handler)
		return idx, nil
	}
	p.onClose(func() error {
		if onFault.Load() != nil {
			return nil
		}
		return idx.Close()
	})
	return nil
}

// openRaft settles the node's addresses, and opens Raft's port.
func (p *memberProcess) openRaft() (err error) {
	c := p.cfg.Cluster
	if err := p.plan.choosePorts(); err != nil {
		return err
	}
	if err := p.plan.toSave().save(c.Data); err != nil {
		return err
	}
	p.plan.warnIfExposed(p.logger)
	p.self = state.Member{
		Name: p.cfg.Name, ServerID: p.dataDir.Identity().ServerID,
		Raft: p.plan.raft.announced(), Link: "tcp://" + p.plan.link.reached(), HTTP: advertisedHTTP(p.srv.Address(), p.plan.gossip.announced()),
		Zone: c.Zone, Machine: machineName(c.Machine), Weight: c.Weight, Version: p.cfg.Version, Boot: newBoot(),
	}
	p.raftNet, err = raftlog.NewWire(raftlog.WireConfig{
		ServerID: p.self.ServerID, Bind: p.plan.raft.bound(), Advertise: p.plan.raft.reached(),
		Pool: raftConnections, Timeout: raftTimeout, Logger: p.logger, Security: c.security(),
	})
	if err != nil {
		return fmt.Errorf("--raft: cannot listen on %s: %w", p.plan.raft.bound(), err)
	}
	p.onClose(p.raftNet.Close)
	return nil
}

func (p *memberProcess) startGossip(ctx context.Context) (err error) {
	c := p.cfg.Cluster
	identity, seeds := p.dataDir.Identity(), slices.Clone(c.Seeds)
	if p.dataDir.HasData() {
		seeds = append(seeds, p.dataDir.Peers()...)
	}
	p.gossip, err = c.newGossip(gossip.Config{
		Meta: gossip.Meta{
			Name: p.self.Name, ServerID: p.self.ServerID, ClusterID: identity.ClusterID, Boot: p.self.Boot, Raft: p.self.Raft, HTTP: p.self.HTTP,
			Zone: p.self.Zone, Machine: p.self.Machine, Weight: p.self.Weight, Version: p.self.Version,
			Protocol: member.Protocol, MaxProtocol: cmp.Or(c.MaxProtocol, member.MaxProtocol), HasData: p.dataDir.HasData(),
		},
		Bind: p.plan.gossip.bound(), Advertise: p.plan.gossip.reached(), Resolve: p.plan.resolveSeed, Label: c.Label, Seeds: seeds,
		Probe: gossip.BeatFor(c.Detection), Logger: p.logger,
	})
	if err != nil {
		return err
	}
	if err := p.gossip.Start(); err != nil {
		return err
	}
	p.raftNet.SetFinder(func(serverID string) string { return raftAddress(p.gossip.Peers(), serverID) })
	p.raftNet.SetProtocols(func() (int, int) { own := p.gossip.Meta(); return own.Protocol, own.HighestProtocol() })
	gossiping, stopGossip := context.WithCancel(context.WithoutCancel(ctx))
	p.gossiping = gossiping
	gossipEnded := make(chan error, 1)
	go func() { gossipEnded <- p.gossip.Run(gossiping) }()
	p.onClose(func() error {
		_ = p.gossip.Leave(member.FarewellTimeout) // in case the node exits before it became a member
		stopGossip()
		if err := <-gossipEnded; !errors.Is(err, context.Canceled) {
			return err
		}
		return nil
	})
	go func() { _ = p.dataDir.Run(gossiping) }() // stops together with gossip
	return nil
}

// join finds the cluster, or decides to bootstrap it, and assembles the member. The member is admitted once it runs.
func (p *memberProcess) join(ctx context.Context, sockets transport.Network) (_ *member.Member, err error) {
	c := p.cfg.Cluster
	p.isNew = !p.dataDir.HasData()
	p.clusterID, p.bootstrap, err = findCluster(ctx, c, p.dataDir, p.gossip, p.start.waitReporter(p.logger), p.logger)
	if err != nil {
		return nil, err
	}
	p.raftNet.SetCluster(p.clusterID)
	go rememberPeers(p.gossiping, p.dataDir, p.gossip)

	staleReads := search.StaleMark
	if c.RefuseStale {
		staleReads = search.StaleRefuse
	}
	m, err := member.New(member.Config{
		Self: p.self, ClusterID: p.clusterID, Bootstrap: p.bootstrap, Partitions: p.cfg.Partitions, Replicas: c.Replicas, MaxProtocol: c.MaxProtocol,
		Ingest: p.cfg.Ingest, StaleReads: staleReads, Deadline: c.QueryDeadline, TServe: c.TServe, LinkTimeout: c.LinkTimeout,
		Heartbeat: c.Heartbeat, Grace: c.Grace, Logger: limitFloods(p.logger),
		DrainTimeout: c.DrainTimeout, DrainDelay: c.DrainDelay, RemoveAfter: c.RemoveAfter,
		SnapshotEvery: c.SnapshotEvery, ResyncRate: c.ResyncRate, StripeFrom: c.StripeFrom,
	}, member.Deps{
		Links: translatedNetwork{zmtp.Network{Security: c.security()}, "tcp://" + p.plan.link.bound()}, Network: sockets,
		Raft: p.raftNet, Stores: p.stores, Gossip: p.gossip, LowSpace: p.dataDir.LowSpace,
		Snapshots: snapshotDir{snapshot.OSDir(p.dataDir.Dir()), p.dataDir},
		OpenIndex: p.takeIndex,
	})
	if err != nil {
		return nil, err
	}
	p.start.member.Store(m)
	return m, nil
}

// serve runs the HTTP API and the background tasks of an admitted member, until ctx ends.
func (p *memberProcess) serve(ctx context.Context, m *member.Member) error {
	warnOfIgnoredFlags(p.cfg, m.Node().View(), p.logger)
	b := newClusterBackend(p.cfg, m, p.dataDir, p.gossip)
	var prompts sampler
	prompts.attach(&p.cfg.Router)
	heal := stream.HealDeps{Prompts: prompts.shared(m, p.cfg.Name), DumpSlot: b.DumpSlot}
	defer background(ctx,
		func(ctx context.Context) { m.Node().Ingest().Heal(ctx, heal) },
		func(ctx context.Context) { b.paceSnapshots(ctx, p.logger) },
		func(ctx context.Context) { b.measureLoad(ctx, m.Fanout().ResyncWaits) },
		func(ctx context.Context) { b.adaptThreads(ctx, p.logger) },
		func(ctx context.Context) { b.followEngines(ctx, p.logger) },
	)()
	if p.isNew && !p.bootstrap {
		defer background(ctx, func(ctx context.Context) { reportJoin(ctx, b.joinProgress, p.logger) })()
	}
	refusals, err := registerWorkers(ctx, b, p.cfg, p.logger)
	if err != nil {
		return err
	}
	b.refusals.Store(&refusals)
	p.cfg.Router.ClusterID = p.clusterID
	r := server.New(p.cfg.Router, b, p.logger)
	b.router.Store(r)
	m.Node().Ingest().FollowRouters(r.RoutersDoubts)
	b.receiveReports(r)
	defer b.startDependencies(r, p.dataDir.Dir(), p.logger)()
	r.RegisterMetrics(metric.Collector(b, m, p.gossip, p.cfg.Cluster.Keys), libraryCollector{p.libraries, m.Node().View})
	return r.Serve(ctx, p.srv)
}

// closeTimeout bounds the wait for a write that is still in progress when the node exits.
const closeTimeout = 5 * time.Second

// closeDataDir gives up if the disk hangs. That is as safe as a crash, and the directory stays locked until the process ends.
func closeDataDir(closeDir func() error) error {
	closed := make(chan error, 1)
	go func() { closed <- closeDir() }()
	select {
	case err := <-closed:
		return err
	case <-time.After(closeTimeout):
		return fmt.Errorf("close the data directory: a write has not returned within %v; check the disk", closeTimeout)
	}
}

// advertisedHTTP returns the address at which other nodes and clients reach a listener. A wildcard host is
// of no use to them, so it is replaced by the host of the gossip address.
func advertisedHTTP(listening net.Addr, gossip string) string {
	at := listening.String()
	host, port, err := net.SplitHostPort(at)
	if err != nil {
		return at
	}
	if ip := net.ParseIP(host); ip == nil || !ip.IsUnspecified() {
		return at
	}
	if other, _, err := net.SplitHostPort(gossip); err == nil && other != "" {
		return net.JoinHostPort(other, port)
	}
	return at
}

// warnOfIgnoredFlags warns of flags that apply only at bootstrap and differ from the cluster's values. A flag
// at its default was probably not given, and is skipped.
func warnOfIgnoredFlags(cfg Config, v *state.View, logger *slog.Logger) {
	if cfg.Partitions != shard.DefaultPartitions && cfg.Partitions != v.Cluster.Partitions {
		logger.Warn("--partitions is ignored: it was fixed at bootstrap", "given", cfg.Partitions, "cluster_has", v.Cluster.Partitions)
	}
	if r := cfg.Cluster.Replicas; r != defaultReplicas && r != v.Cluster.Replicas {
		logger.Warn("--replicas is ignored after bootstrap: use kvcluster replicas", "given", r, "cluster_has", v.Cluster.Replicas)
	}
}

func newBoot() uint64 {
	var b [8]byte
	_, _ = rand.Read(b[:]) // crypto/rand.Read never fails (it aborts the process)
	return binary.LittleEndian.Uint64(b[:]) | 1
}

// maxMachine leaves space for the rest of a node's gossip metadata.
const maxMachine = 63

// machineName returns the name of this machine as a failure domain, or "". The default is from the kernel's boot ID,
// which containers share with their host, and which copies of one disk image do not share.
func machineName(configured string) string {
	configured = state.CanonicalMachine(configured)
	if configured == "" {
		id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // without it, the address stands in
		return string(id[:min(len(id), 13)])
	}
	if len(configured) > maxMachine { // the name of a Kubernetes node may be
		configured = fmt.Sprintf("%s-%08x", configured[:maxMachine-9], uint32(xxh3.HashString(configured)))
	}
	return strings.ToValidUTF8(configured, "?")
}

// translatedNetwork creates a mesh that listens at bind but reports the configured endpoint to its peers.
type translatedNetwork struct {
	transport.MeshNetwork
	bind string
}

func (n translatedNetwork) NewMesh(cfg transport.MeshConfig) (transport.Mesh, error) {
	advertised := cfg.Bind
	cfg.Bind = n.bind
	mesh, err := n.MeshNetwork.NewMesh(cfg)
	if err != nil || advertised == n.bind {
		return mesh, err
	}
	return translatedMesh{mesh, advertised}, nil
}

type translatedMesh struct {
	transport.Mesh
	endpoint string
}

func (m translatedMesh) Endpoint() string { return m.endpoint }
