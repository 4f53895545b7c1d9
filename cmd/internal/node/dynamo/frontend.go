// Package dynamo is the front end that takes the place of Dynamo's served indexer. It holds no state of its own,
// and events never pass through it.
//
//	registry.Table --survey--> fleet --register.go--> the nodes, which then read the workers
//	                             |----announce.go---> one endpoint record per component
//	Dynamo's frontends --query.go--> the nodes
//
// Dynamo's frontends fail a user's request if a query fails, and never skip a broken instance. A query therefore
// always gets a response, a front end withdraws its records before it stops, and it removes those of a dead one
// (peers.go). Whatever lowers scores is a fault, which is logged and shown by status (report.go).
//
// Each of those files has one goroutine, apart from the queries. They share the immutable fleet and atomic counters.
package dynamo

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/node/dynamo/registry"
	"github.com/kvcluster/kvcluster/router/client"
	plane "github.com/kvcluster/kvcluster/transport/dynamo"
)

// Config configures a FrontEnd.
type Config struct {
	Name, Version string         // for status
	Address       netip.AddrPort // at which Dynamo's frontends reach the listener
	// Serves selects the Dynamo namespaces whose workers belong to this front end.
	Serves func(namespace string) bool
	// MayRespond, if set, restricts the addresses that responses go to.
	MayRespond func(netip.Addr) error
	// Queries and Control are clients of the same nodes. Queries tries the next node after QueryTimeout.
	Queries, Control *client.Client
	// QueryTimeout is the time for one node. After twice this time, a query gets no scores.
	QueryTimeout time.Duration
	// Drain is how long queries are still served once the records are withdrawn.
	Drain time.Duration
}

// FrontEnd is one announced instance of the indexer.
type FrontEnd struct {
	cfg     Config
	log     *slog.Logger
	id      uint64 // below 2^53, for Kubernetes
	backend registry.Backend
	table   *registry.Table

	fleet      atomic.Pointer[fleet]
	blockSizes atomic.Pointer[map[indexGroup]uint32] // as registered
	ready      atomic.Bool                           // all records are announced
	faults     faults
	names      sync.Map // indexGroup to *rankNames
	scores     sync.Pool
	counts     counts
}

// New returns a front end that has not started.
func New(cfg Config, backend registry.Backend, log *slog.Logger) *FrontEnd {
	f := &FrontEnd{cfg: cfg, log: log, id: 1 + rand.Uint64N(1<<53-1), backend: backend, table: registry.NewTable()}
	f.faults.log = log
	f.scores.New = func() any { return new(queryMemory) }
	f.fleet.Store(survey(registry.Snapshot{}, cfg.Serves))
	f.blockSizes.Store(new(map[indexGroup]uint32))
	return f
}

// Run serves queries on l until ctx ends and the front end has drained.
func (f *FrontEnd) Run(ctx context.Context, l net.Listener) {
	serving, stopServing := context.WithCancel(context.WithoutCancel(ctx))
	server := &plane.Server{Handle: f.query, MayRespond: f.cfg.MayRespond, OnError: func(err error) {
		f.counts.failed.Add(1)
		f.faults.note(faultRequest, "%v", err)
	}}
	server.Timeout, server.Late = 2*f.cfg.QueryTimeout, new(plane.Scores).Append(nil) // a node in this process may hang
	var running sync.WaitGroup
	running.Go(func() { server.Serve(serving, l) })
	running.Go(func() { f.table.Follow(serving, f.backend) })
	running.Go(func() { f.report(serving) })
	running.Go(func() { f.register(ctx) })
	running.Go(func() { f.watchPeers(ctx) })
	if f.announce(ctx) {
		time.Sleep(f.cfg.Drain) // frontends query until they have seen the withdrawal
	}
	stopServing()
	running.Wait()
}

// every calls fn at once and then after each pause, until ctx ends.
func every(ctx context.Context, pause time.Duration, fn func()) {
	for ctx.Err() == nil {
		fn()
		select {
		case <-time.After(pause):
		case <-ctx.Done():
		}
	}
}
