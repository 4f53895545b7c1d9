// Package dynamo is the query server that takes the place of Dynamo's served indexer. It holds no state of its own,
// and events never pass through it.
//
//	registry.Table --fleet.go--> fleet --register.go--> the nodes, which then read the workers
//	                               |--elect.go--plan.go--> the endpoint records of each component
//	Dynamo's frontends --query.go--> the nodes
//
// Dynamo's frontends fail a user's request if a query fails, and never skip a broken instance. A query therefore
// always gets a response, and only working indexers may have records.
//
// Who should serve a component is a pure function of the stored choice, the query servers' states and the indexers'
// health (elect.go). Another lists the changes that lead there (plan.go). Every query server makes them whenever
// discovery or a ping (ping.go) brings news (announce.go). A ping does not test the frontends' path, so only
// their queries (traffic.go) let a query server take a record, or show that it is locked out (groupstate.go).
// A stop is only a change of state, and a switch only one of the choice (switch.go). Checks precede a switch (check.go,
// compare.go), and a frontend's query confirms it if the workers have traffic.
// Whatever lowers scores is a fault, which is logged and shown by status (report.go).
//
// Registering, announcing, pinging, watching the traffic and reporting each have one goroutine. They share the immutable
// fleet and atomic counters.
package dynamo

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/auth"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/dynamo/registry"
	"github.com/kvcluster/kvcluster/router/quota"
	plane "github.com/kvcluster/kvcluster/transport/dynamo"
)

// Config configures a QueryServer.
type Config struct {
	Name, Version string         // for status
	Address       netip.AddrPort // at which Dynamo's frontends reach the listener
	ResponsePort  uint16         // for the responses to test queries; 0 = chosen automatically
	// Serves selects the Dynamo namespaces whose workers belong to this query server.
	Serves func(namespace string) bool
	// MayRespond, if set, decides which addresses get responses and pings. Otherwise a caller's own address and those
	// in discovery do.
	MayRespond func(netip.Addr) error
	// Queries and Control are clients of the same nodes. Queries tries the next node after QueryTimeout.
	Queries, Control *client.Client
	// QueryTimeout is the time for one node. After twice this time, a query gets no scores.
	QueryTimeout time.Duration
	// Drain is how long queries are still served once no record leads here.
	Drain time.Duration
	// HandOverTimeout is how long a stop keeps serving while it cannot give its records to another indexer.
	HandOverTimeout time.Duration
	// Shadow confines the query server to the deployments that were last switched to kvcluster.
	Shadow bool
	// Secrets, if set, has the files whose faults the query server reports.
	Secrets *auth.Files
}

// QueryServer is one instance of the indexer.
type QueryServer struct {
	cfg     Config
	log     *slog.Logger
	id      uint64 // below 2^53, for Kubernetes
	backend registry.Backend
	table   *registry.Table

	surveyor      *surveyor // belongs to the announcer
	pinger        pinger
	arrivals      tallies // of the frontends' queries that were served
	traffic       tallies // see watchTraffic
	finished      tallies // the part of traffic in which a request has ended
	trafficWanted signal
	surveyed      signal // the fleet has changed
	observed      signal // the loads or an indexer's health have changed
	assessed      signal // the state of a deployment has changed

	fleet      atomic.Pointer[fleet]
	blockSizes atomic.Pointer[map[indexGroup]uint32] // as registered
	loads      atomic.Pointer[map[string]load]       // by routing group
	status     atomic.Pointer[status]
	failing    atomic.Pointer[failing]
	faults     faults
	memory     quota.Reservations
	names      sync.Map // indexGroup to *rankNames
	scores     sync.Pool
	counts     counts
}

// New returns a query server that has not started.
func New(cfg Config, backend registry.Backend, log *slog.Logger) *QueryServer {
	q := &QueryServer{cfg: cfg, log: log, id: 1 + rand.Uint64N(1<<52), backend: backend, table: registry.NewTable()}
	q.faults.log = log
	q.scores.New = func() any { return new(queryMemory) }
	q.surveyor = newSurveyor(surveyParts, cfg.Serves)
	q.pinger.address = cfg.Address.String()
	q.trafficWanted = make(signal, 1)
	q.pinger.mayReach = cfg.MayRespond
	q.pinger.caller.Port = cfg.ResponsePort
	q.pinger.known.Store(new(peers))
	q.surveyed = make(signal, 1)
	q.observed = make(signal, 1)
	q.assessed = make(signal, 1)
	q.failing.Store(new(failing))
	q.fleet.Store(q.surveyor.next(q.table.Take()))
	q.loads.Store(new(map[string]load))
	q.status.Store(&status{role: waiting, unready: "not announced: waiting for Dynamo's discovery"})
	q.blockSizes.Store(new(map[indexGroup]uint32))
	return q
}

// Run serves queries on l until ctx ends and the query server has drained. It returns an error if it leaves requests
// failing that it should have handed over.
func (q *QueryServer) Run(ctx context.Context, l net.Listener) error {
	defer q.pinger.close()
	serving, stopServing := context.WithCancel(context.WithoutCancel(ctx))
	server := &plane.Server{Handle: q.query, OnResponse: q.noteResponse, OnPing: q.replyToPing, OnError: func(err error) {
		q.faults.note(faultRequest, "%v", err)
		q.counts.lastFailure.Store(&err)
		q.counts.failed.Add(1)
	}}
	if q.cfg.MayRespond != nil {
		server.MayRespond = q.countRefusals(q.cfg.MayRespond)
	} else {
		server.MayRedirect = q.countRefusals(q.requireDiscovered)
	}
	server.Timeout, server.Late = 2*q.cfg.QueryTimeout, new(plane.Scores).Append(nil) // a node in this process may hang
	var running sync.WaitGroup
	running.Go(func() { server.Serve(serving, l) })
	running.Go(func() { q.table.Follow(serving, q.backend) })
	running.Go(func() { q.report(serving) })
	running.Go(func() { q.register(ctx) })
	running.Go(func() { q.watchPeers(serving) })
	running.Go(func() { q.watchTraffic(ctx) })
	err := q.announce(ctx)
	stopServing()
	running.Wait()
	return err
}

func (q *QueryServer) countRefusals(check func(netip.Addr) error) func(netip.Addr) error {
	return func(frontend netip.Addr) error {
		err := check(frontend)
		if err != nil {
			q.counts.refused.Add(1)
		}
		return err
	}
}

// requireDiscovered serves a frontend with several interfaces, which names the first one whatever its route here is.
// Dynamo's other processes on its host announce the same. A loopback address in discovery says nothing about a remote caller.
func (q *QueryServer) requireDiscovered(frontend netip.Addr) error {
	if q.table.HasHost(frontend) && !frontend.IsLoopback() {
		return nil
	}
	return fmt.Errorf("the response address %s is neither the caller's nor in Dynamo's discovery; list the frontends and indexers in --allow-frontends", frontend)
}

// signal wakes one goroutine. Its capacity is 1.
type signal chan struct{}

func (s signal) raise() {
	select {
	case s <- struct{}{}:
	default:
	}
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
