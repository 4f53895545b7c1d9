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

// runMember runs a cluster member. It opens the data directory and the sockets, and leaves the rest to
// package member.
func runMember(ctx context.Context, cfg Config, sockets transport.Network, logger *slog.Logger) (err error) {
	c := cfg.Cluster
	libraries, err := libraryMetrics()
	if err != nil {
		return fmt.Errorf("set up Raft and gossip metrics: %w", err)
	}
	dataDir, err := disk.Open(c.Data, logger)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, closeDataDir(dataDir.Close)) }()
	stores, err := dataDir.Stores()
	if err != nil {
		return err
	}
	if err := dataDir.SetName(cfg.Name); err != nil {
		return err
	}
	// A node receives partitions when it joins, so the steps that can fail at startup come before the join.
	start := &startup{cfg: cfg, began: time.Now(), stored: storedWorkers(stores, logger)}
	start.noteLabel(c, dataDir.HasData(), logger)
	// The HTTP port opens first if it can, so that it reports a wait for the other addresses.
	awaitPlan := sync.OnceValues(func() (*addressPlan, error) {
		return planAddresses(ctx, c, dataDir.HasData(), systemNetwork, start.waitReporter(logger))
	})
	listen := cfg.Router
	if listen.Address, err = httpAddress(ctx, listen.Address, awaitPlan, start.waitReporter(logger)); err != nil {
		return err
	}
	srv, err := server.Listen(ctx, listen, start.waits, logger)
	if err != nil {
		return err
	}
	defer srv.Close()
	if cfg.OnMemberPort != nil {
		cfg.OnMemberPort(srv.Address())
	}
	idx, faults, err := openIndexEarly(cfg, logger)
	if err != nil {
		return err
	}
	taken := false // true once the member owns the index and will close it
	defer func() {
		if !taken {
			err = errors.Join(err, idx.Close())
		}
	}()
	plan, err := awaitPlan()
	if err != nil {
		return err
	}
	if err := plan.choosePorts(); err != nil {
		return err
	}
	if err := plan.toSave().save(c.Data); err != nil {
		return err
	}
	plan.warnIfExposed(logger)
	self := state.Member{
		Name: cfg.Name, ServerID: dataDir.Identity().ServerID,
		Raft: plan.raft.announced(), Link: "tcp://" + plan.link.reached(), HTTP: advertisedHTTP(srv.Address(), plan.gossip.announced()),
		Zone: c.Zone, Machine: machineName(c.Machine), Weight: c.Weight, Version: cfg.Version, Boot: newBoot(),
	}
	raftNet, err := raftlog.NewWire(raftlog.WireConfig{ServerID: self.ServerID, Bind: plan.raft.bound(), Advertise: plan.raft.reached(), Pool: raftConnections, Timeout: raftTimeout, Logger: logger, Security: c.security()})
	if err != nil {
		return fmt.Errorf("--raft: cannot listen on %s: %w", plan.raft.bound(), err)
	}
	defer func() { err = errors.Join(err, raftNet.Close()) }()

	identity, seeds := dataDir.Identity(), slices.Clone(c.Seeds)
	if dataDir.HasData() {
		seeds = append(seeds, dataDir.Peers()...)
	}
	g, err := c.newGossip(gossip.Config{
		Meta: gossip.Meta{
			Name: self.Name, ServerID: self.ServerID, ClusterID: identity.ClusterID, Boot: self.Boot, Raft: self.Raft, HTTP: self.HTTP,
			Zone: self.Zone, Machine: self.Machine, Weight: self.Weight, Version: self.Version, Protocol: member.Protocol, MaxProtocol: cmp.Or(c.MaxProtocol, member.MaxProtocol), HasData: dataDir.HasData(),
		},
		Bind: plan.gossip.bound(), Advertise: plan.gossip.reached(), Resolve: plan.resolveSeed, Label: c.Label, Seeds: seeds,
		Probe: gossip.BeatFor(c.Detection), Logger: logger,
	})
	if err != nil {
		return err
	}
	if err := g.Start(); err != nil {
		return err
	}
	raftNet.SetFinder(func(serverID string) string { return raftAddress(g.Peers(), serverID) })
	raftNet.SetProtocols(func() (int, int) { own := g.Meta(); return own.Protocol, own.HighestProtocol() })
	gossiping, stopGossip := context.WithCancel(context.WithoutCancel(ctx))
	gossipEnded := make(chan error, 1)
	go func() { gossipEnded <- g.Run(gossiping) }()
	defer func() {
		_ = g.Leave(member.FarewellTimeout) // in case the node exits before it became a member
		stopGossip()
		if gerr := <-gossipEnded; gerr != nil && !errors.Is(gerr, context.Canceled) {
			err = errors.Join(err, gerr)
		}
	}()
	go func() { _ = dataDir.Run(gossiping) }() // stops together with gossip

	isNew := !dataDir.HasData()
	id, bootstrap, err := findCluster(ctx, c, dataDir, g, start.waitReporter(logger), logger)
	if err != nil {
		return err
	}
	raftNet.SetCluster(id)
	go rememberPeers(gossiping, dataDir, g)

	staleReads := search.StaleMark
	if c.RefuseStale {
		staleReads = search.StaleRefuse
	}
	m, err := member.New(member.Config{
		Self: self, ClusterID: id, Bootstrap: bootstrap, Partitions: cfg.Partitions, Replicas: c.Replicas, MaxProtocol: c.MaxProtocol,
		Ingest: cfg.Ingest, StaleReads: staleReads, Deadline: c.QueryDeadline, TServe: c.TServe, LinkTimeout: c.LinkTimeout, Heartbeat: c.Heartbeat, Grace: c.Grace, Logger: limitFloods(logger),
		DrainTimeout: c.DrainTimeout, DrainDelay: c.DrainDelay, RemoveAfter: c.RemoveAfter,
		SnapshotEvery: c.SnapshotEvery, ResyncRate: c.ResyncRate, StripeFrom: c.StripeFrom,
	}, member.Deps{
		Links: translatedNetwork{zmtp.Network{Security: c.security()}, "tcp://" + plan.link.bound()}, Network: sockets, Raft: raftNet, Stores: stores, Gossip: g, LowSpace: dataDir.LowSpace,
		Snapshots: snapshotDir{snapshot.OSDir(dataDir.Dir()), dataDir},
		OpenIndex: func(onFault indexer.FaultHandler) (indexer.Index, error) {
			taken = true
			faults.Store(&onFault)
			return idx, nil
		},
	})
	if err != nil {
		return err
	}
	start.member.Store(m)
	running, withdrawn, stop := memberContext(ctx, m, c)
	defer stop()
	err = m.Run(running, func(ctx context.Context) error {
		warnOfIgnoredFlags(cfg, m.Node().View(), logger)
		b := newClusterBackend(cfg, m, dataDir, g)
		var prompts sampler
		prompts.attach(&cfg.Router)
		heal := stream.HealDeps{Prompts: prompts.shared(m, cfg.Name), DumpSlot: b.DumpSlot}
		defer background(ctx,
			func(ctx context.Context) { m.Node().Ingest().Heal(ctx, heal) },
			func(ctx context.Context) { b.paceSnapshots(ctx, logger) },
			func(ctx context.Context) { b.measureLoad(ctx, m.Fanout().ResyncWaits) },
			func(ctx context.Context) { b.adaptThreads(ctx, logger) },
			func(ctx context.Context) { b.followEngines(ctx, logger) },
		)()
		if isNew && !bootstrap {
			defer background(ctx, func(ctx context.Context) { reportJoin(ctx, b.joinProgress, logger) })()
		}
		refusals, err := registerWorkers(ctx, b, cfg, logger)
		if err != nil {
			return err
		}
		b.refusals.Store(&refusals)
		cfg.Router.ClusterID = id
		r := server.New(cfg.Router, b, logger)
		b.router.Store(r)
		m.Node().Ingest().FollowRouters(r.RoutersDoubts)
		b.receiveReports(r)
		defer b.startLedger(r, dataDir.Dir(), logger)()
		r.RegisterMetrics(metric.Collector(b, m, g, c.Keys), libraryCollector{libraries, m.Node().View})
		return r.Serve(ctx, srv)
	})
	switch {
	case withdrawn.Load() && (err == nil || errors.Is(err, control.ErrRemoved)):
		return nil
	case errors.Is(err, control.ErrLeft):
		// Exit successfully, so that a service manager does not restart the process.
		logger.Info("this node has left the cluster", "data", dataDir.Dir())
		return nil
	case err == nil && len(m.Control().View().Members) > 1:
		logger.Info("this node is still a member: restart it with the same data directory, or run kvcluster remove "+cfg.Name, "name", cfg.Name, "data", dataDir.Dir())
	}
	return err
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

// openIndexEarly opens the index before its fault handler exists. The caller must store the handler in the
// returned pointer before the first write.
func openIndexEarly(cfg Config, logger *slog.Logger) (indexer.Index, *atomic.Pointer[indexer.FaultHandler], error) {
	faults := &atomic.Pointer[indexer.FaultHandler]{}
	idx, err := openIndex(cfg, logger, func(h indexer.Header, err error) { (*faults.Load())(h, err) })
	return idx, faults, err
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
