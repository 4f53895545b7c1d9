package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/cluster/local"
	"github.com/kvcluster/kvcluster/cluster/node/resources"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/indexer/metric"
	"github.com/kvcluster/kvcluster/router/server"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/dynamo"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

// Run runs a node until ctx is done. It returns nil after a clean shutdown.
//
// A standalone node starts the engine sockets, the index, ingest and HTTP, in that order. It stops them in
// reverse order, so that no component uses one that is already closed.
func Run(ctx context.Context, cfg Config, logger *slog.Logger) (err error) {
	if err := cfg.Validate(); err != nil {
		return err
	}
	if err := reserveDescriptors(&cfg, logger); err != nil {
		return err
	}
	closing := func(what string, close func() error) {
		if cerr := close(); cerr != nil {
			err = errors.Join(err, fmt.Errorf("close %s: %w", what, cerr))
		}
	}
	applyBudget(&cfg, logger)
	cfg.ZMQ.Logger = limitFloods(logger)
	cfg.ZMQ.ProcessCPU = resources.CPUMeter(resources.Cores())
	sockets, err := zmq.New(cfg.ZMQ)
	if err != nil {
		return err
	}
	defer closing("network", sockets.Close)
	caller := &dynamo.Caller{Port: cfg.DynamoRecoveryPort}
	defer caller.Close()
	cfg.Ingest.DynamoCaller = caller
	inspector := newInspector()
	defer inspector.stop()
	cfg.Ingest.Inspector = inspector
	cfg.Ingest.Watch = inspector.watch
	cfg.Ingest.PoolPort = stream.MooncakePort
	cfg.Ingest.PoolDial = new(net.Dialer).DialContext
	var network transport.Network = sockets
	if cfg.WrapNetwork != nil {
		network = cfg.WrapNetwork(network)
	}
	if cfg.Cluster != nil {
		return runMember(ctx, cfg, network, logger)
	}
	idx, err := openIndex(cfg, logger, nil)
	if err != nil {
		return err
	}
	defer closing("index", idx.Close)
	solo, err := local.NewSoloLog(state.Member{Name: cfg.Name, ServerID: cfg.Name, Boot: rand.Uint64() | 1, Version: cfg.Version, HTTP: cfg.Router.Address}, cfg.Partitions)
	if err != nil {
		return err
	}
	n, err := local.New(local.Config{Name: cfg.Name, Ingest: cfg.Ingest}, local.Deps{Log: solo, Index: idx, Network: network, Logger: limitFloods(logger)})
	if err != nil {
		return err
	}
	var refusals []refusal
	for i, r := range cfg.Workers {
		err := n.Register(ctx, r)
		if errors.Is(err, catalog.ErrExhausted) { // the node must start, also with less memory than last time
			logger.Error("the last workers of --workers are not registered", "ranks", len(cfg.Workers)-i, "first", r.Worker, "error", err)
			for _, rest := range cfg.Workers[i:] {
				refusals = append(refusals, refusal{rest, err})
			}
			break
		}
		if err != nil {
			return fmt.Errorf("register worker %s rank %d: %w", r.Worker, r.Rank, err)
		}
	}
	b := &backend{node: n, cfg: cfg}
	b.refusals.Store(&refusals)
	var prompts sampler
	prompts.attach(&cfg.Router)
	defer background(ctx,
		func(ctx context.Context) { b.measureLoad(ctx, nil) },
		func(ctx context.Context) { b.adaptThreads(ctx, logger) },
		func(ctx context.Context) { b.followEngines(ctx, logger) },
		func(ctx context.Context) {
			n.Ingest().Heal(ctx, stream.HealDeps{Prompts: prompts.local, DumpSlot: b.DumpSlot})
		},
	)()
	r := server.New(cfg.Router, b, logger)
	b.router.Store(r)
	n.Ingest().FollowRouters(r.RoutersDoubts)
	r.RegisterMetrics(metric.Collector(n))

	nodeCtx, stopNode := context.WithCancel(context.WithoutCancel(ctx))
	defer stopNode()
	ended := make(chan error, 1)
	go func() { ended <- n.Run(nodeCtx) }()
	defer background(nodeCtx,
		func(ctx context.Context) { n.Ingest().KeepBudget(ctx, idx, nil) },
		func(ctx context.Context) { n.Ingest().SampleUses(ctx, idx, n.Ingest().NoteNamedUse) },
	)()

	routerCtx, stopRouter := context.WithCancel(ctx)
	defer stopRouter()
	served := make(chan error, 1)
	go func() { served <- r.Run(routerCtx) }()

	select {
	case err = <-served:
		stopNode()
		return errors.Join(err, <-ended)
	case err = <-ended:
		stopRouter()
		return errors.Join(err, <-served)
	}
}

// Local is the API of a node in this process, for client.Options.Handler.
type Local struct {
	handler atomic.Pointer[http.Handler]
}

// Attach is the node's server.Config.OnHandler.
func (l *Local) Attach(h http.Handler) { l.handler.Store(&h) }

// ServeHTTP implements http.Handler.
func (l *Local) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if h := l.handler.Load(); h != nil {
		(*h).ServeHTTP(w, r)
	} else {
		http.Error(w, "the node is starting", http.StatusServiceUnavailable)
	}
}
