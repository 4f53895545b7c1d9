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
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/disk"
	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/ingest"
	"github.com/kvcluster/kvcluster/cluster/member"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/cluster/snapshot"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/metric"
	"github.com/kvcluster/kvcluster/router"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/zmtp"
)

// raftConnections to each server are kept, and raftTimeout bounds one message of raft.
const (
	raftConnections = 3
	raftTimeout     = 10 * time.Second
)

// joinTimeout bounds the first contact with a cluster.
const joinTimeout = 30 * time.Second

// runMember runs a member of a cluster: what it has on disk and on the wire is opened
// here, the rest is package member's.
func runMember(ctx context.Context, cfg Config, sockets transport.Network, logger *slog.Logger) (err error) {
	c := cfg.Cluster
	libraries, err := libraryMetrics()
	if err != nil {
		return fmt.Errorf("set up Raft and gossip metrics: %w", err)
	}
	folder, err := disk.Open(c.Data, logger)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, folder.Close()) }()
	stores, err := folder.Stores()
	if err != nil {
		return err
	}
	if err := folder.SetName(cfg.Name); err != nil {
		return err
	}
	// Whoever joins gets partitions: what would end this process soon is found out before.
	start := &startup{cfg: cfg, began: time.Now(), stored: storedWorkers(stores, logger)}
	start.noteLabel(c, folder.HasData(), logger)
	server, err := router.Listen(ctx, cfg.Router, start.waits, logger)
	if err != nil {
		return err
	}
	defer server.Close()
	idx, faults, err := openIndexEarly(cfg, logger)
	if err != nil {
		return err
	}
	taken := false // by the member, which closes it
	defer func() {
		if !taken {
			err = errors.Join(err, idx.Close())
		}
	}()
	advertise, err := c.resolveAdvertise(ctx)
	if err != nil {
		return err
	}
	bound, err := chooseAddresses(ctx, c, folder.HasData(), start.waitsFor(logger))
	if err != nil {
		return err
	}
	if err := bound.save(c.Data); err != nil {
		return err
	}
	c.warnIfExposed(logger, bound.Gossip, bound.Raft, bound.Link)
	at := bound.advertised(advertise)
	self := state.Member{
		Name: cfg.Name, ServerID: folder.Identity().ServerID, Raft: at.Raft, Link: "tcp://" + at.Link, HTTP: reachable(server.Address(), at.Gossip),
		Zone: c.Zone, Weight: c.Weight, Version: cfg.Version, Boot: newBoot(),
	}
	raftNet, err := raftlog.NewWire(raftlog.WireConfig{ServerID: self.ServerID, Bind: bound.Raft, Advertise: at.Raft, Pool: raftConnections, Timeout: raftTimeout, Logger: logger, Security: c.security()})
	if err != nil {
		return fmt.Errorf("--raft: cannot listen on %s: %w", bound.Raft, err)
	}
	defer func() { err = errors.Join(err, raftNet.Close()) }()

	identity, seeds := folder.Identity(), slices.Clone(c.Seeds)
	if folder.HasData() {
		seeds = append(seeds, folder.Peers()...)
	}
	g, err := c.newGossip(gossip.Config{
		Meta: gossip.Meta{
			Name: self.Name, ServerID: self.ServerID, ClusterID: identity.ClusterID, Boot: self.Boot, Raft: self.Raft, HTTP: self.HTTP,
			Zone: self.Zone, Weight: self.Weight, Version: self.Version, Protocol: member.Protocol, MaxProtocol: cmp.Or(c.MaxProtocol, member.MaxProtocol), HasData: folder.HasData(),
		},
		Bind: bound.Gossip, Advertise: at.Gossip, Label: c.Label, Seeds: seeds,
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
		_ = g.Leave(member.FarewellTimeout) // if it ends before it was a member
		stopGossip()
		if gerr := <-gossipEnded; gerr != nil && !errors.Is(gerr, context.Canceled) {
			err = errors.Join(err, gerr)
		}
	}()
	go func() { _ = folder.Run(gossiping) }() // ends with the gossip

	id, found, err := findCluster(ctx, c, folder, g, start.waitsFor(logger), logger)
	if err != nil {
		return err
	}
	raftNet.SetCluster(id)
	go rememberPeers(gossiping, folder, g)

	staleReads := search.StaleMark
	if c.RefuseStale {
		staleReads = search.StaleRefuse
	}
	m, err := member.New(member.Config{
		Self: self, ClusterID: id, Found: found, Partitions: cfg.Partitions, Replicas: c.Replicas, MaxProtocol: c.MaxProtocol,
		Ingest: cfg.Ingest, StaleReads: staleReads, Deadline: c.QueryDeadline, TServe: c.TServe, LinkTimeout: c.LinkTimeout, Heartbeat: c.Heartbeat, Grace: c.Grace, Logger: logger,
		DrainTimeout: c.DrainTimeout, DrainDelay: c.DrainDelay,
		SnapshotEvery: c.SnapshotEvery, CopyRate: c.CopyRate, StripeFrom: c.StripeFrom, Bounded: cfg.Index.MemoryLimit > 0,
	}, member.Deps{
		Links: translatedNetwork{zmtp.Network{Security: c.security()}, "tcp://" + bound.Link}, Network: sockets, Raft: raftNet, Stores: stores, Gossip: g, LowSpace: folder.LowSpace,
		Snapshots: snapshot.Dir(folder.Dir()),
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
	running, withdrawn, stop := lifetime(ctx, m)
	defer stop()
	err = m.Run(running, func(ctx context.Context) error {
		warnOfFounding(cfg, m.Node().View(), logger)
		b := newClusterBackend(cfg, m, folder, g)
		var prompts sampler
		cfg.Router.OnPrompt = prompts.offer
		heal := ingest.HealDeps{Prompts: prompts.shared(m, cfg.Name), DumpSlot: b.DumpSlot}
		defer background(ctx,
			func(ctx context.Context) { m.Node().Ingest().Heal(ctx, heal) },
			func(ctx context.Context) { b.rerouteStreams(ctx, logger) },
			func(ctx context.Context) { b.paceSnapshots(ctx, logger) },
		)()
		if err := registerWorkers(ctx, b, cfg.Workers, logger); err != nil {
			return err
		}
		r := router.New(cfg.Router, b, logger)
		r.RegisterMetrics(metric.Collector(m, g, folder, c.Keys), libraries)
		return r.Serve(ctx, server)
	})
	switch {
	case withdrawn.Load() && (err == nil || errors.Is(err, control.ErrRemoved)):
		return nil
	case errors.Is(err, control.ErrLeft):
		// A clean end: what watches over the process must not start it again.
		logger.Info("this node has left the cluster", "data", folder.Dir())
		return nil
	case err == nil && len(m.Control().View().Members) > 1:
		logger.Info("this node is still a member: restart it with the same data directory, or run kvcluster remove", "name", cfg.Name, "data", folder.Dir())
	}
	return err
}

// openIndexEarly opens the index before there is who handles its faults: he is stored
// later, and before anything is written.
func openIndexEarly(cfg Config, logger *slog.Logger) (indexer.Index, *atomic.Pointer[indexer.FaultHandler], error) {
	faults := &atomic.Pointer[indexer.FaultHandler]{}
	idx, err := openIndex(cfg, logger, func(h indexer.Header, err error) { (*faults.Load())(h, err) })
	return idx, faults, err
}

// reachable is where others reach what listens at an address: one that is every address
// of the machine is none that helps them.
func reachable(listening net.Addr, gossip string) string {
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

// registerWorkers tells the cluster about the workers that this node was started with.
// What the cluster knows better is no reason to end: partitions were given to this node.
func registerWorkers(ctx context.Context, b *clusterBackend, workers []catalog.Registration, logger *slog.Logger) error {
	for _, r := range workers {
		for {
			err := b.Register(ctx, r)
			if err == nil {
				break
			}
			if ctx.Err() != nil {
				return ctx.Err()
			}
			if !errors.Is(err, router.ErrUnavailable) {
				logger.Error("a worker of --workers is not registered; the cluster refuses it", "worker", r.Instance, "rank", r.Rank, "endpoint", r.Endpoint, "error", err)
				break
			}
			logger.Warn("workers are not registered yet; trying again", "worker", r.Instance, "rank", r.Rank, "error", err)
		}
	}
	return nil
}

// warnOfFounding says which flags are not what the cluster was founded with: they are
// fixed for its life. A flag that has its default was probably not given.
func warnOfFounding(cfg Config, v *state.View, logger *slog.Logger) {
	if cfg.Partitions != shard.DefaultPartitions && cfg.Partitions != v.Cluster.Partitions {
		logger.Warn("--partitions is ignored: it was fixed at bootstrap", "given", cfg.Partitions, "cluster_has", v.Cluster.Partitions)
	}
	if r := cfg.Cluster.Replicas; r != DefaultReplicas && r != v.Cluster.Replicas {
		logger.Warn("--replicas is ignored after bootstrap: use kvcluster replicas", "given", r, "cluster_has", v.Cluster.Replicas)
	}
}

func newBoot() uint64 {
	var b [8]byte
	_, _ = rand.Read(b[:]) // crypto/rand.Read never fails (it aborts the process)
	return binary.LittleEndian.Uint64(b[:]) | 1
}
