package dynamo

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	plane "github.com/kvcluster/kvcluster/transport/dynamo"
)

const (
	pingEvery   = 250 * time.Millisecond
	pingTimeout = time.Second
	// probeEvery is how often a working indexer of Dynamo gets a test query. The pings in between only connect.
	probeEvery = time.Second
)

// pinger follows the health of all indexers in discovery. It is safe for concurrent use.
type pinger struct {
	self     process
	mayReach func(netip.Addr) error // nil = all addresses
	caller   plane.Caller
	queried  atomic.Bool           // a frontend has been served since the last round
	known    atomic.Pointer[peers] // nil before the first round

	mu    sync.Mutex       // held during a round; guards ports
	ports map[string]*port // by address
}

// port is an address that indexers have announced. Sidecars and restarts share one.
type port struct {
	address string
	// idle is the last connection that was accepted; nil = none. It sends no packet, so a firewall has none to reject,
	// whereas the end of the process closes it.
	idle    net.Conn
	probed  time.Time
	results []pingResult // of the current round
}

type pingResult struct {
	entry
	outcome outcome
	err     error
}

func (w *pinger) peers() peers {
	if known := w.known.Load(); known != nil {
		return *known
	}
	return nil
}

func (w *pinger) close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.caller.Close()
	for _, p := range w.ports {
		p.hold(nil)
	}
}

// begin comes before the first plan. That would otherwise pass over a working fallback, or add a record beside that of
// a crashed predecessor.
func (w *pinger) begin(ctx context.Context, fleet *fleet) {
	w.round(ctx, fleet, probeEvery)
	for _, p := range w.peers() {
		if p.last == closedPort {
			w.round(ctx, fleet, probeEvery)
			return
		}
	}
}

// round pings all indexers at once, and reports whether that may call for a change. Dynamo's indexers get a test query
// if their last one has failed, or is older than probeAfter.
func (w *pinger) round(ctx context.Context, fleet *fleet, probeAfter time.Duration) (changed bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	known := w.peers()
	w.listPorts(fleet)
	var pings sync.WaitGroup
	for _, p := range w.ports {
		unsettled := func(r pingResult) bool { return known[r.process()].missed > 0 || !known[r.process()].verified }
		probe := time.Since(p.probed) >= probeAfter || slices.ContainsFunc(p.results, unsettled)
		pings.Go(func() { w.ping(ctx, fleet, p, probe) })
	}
	pings.Wait()
	queried := w.queried.Swap(false)
	next := peers{}
	for _, p := range w.ports {
		for _, r := range p.results {
			last := known[r.process()]
			now := last.observe(r.outcome, r.err, queried)
			next[r.process()] = now
			changed = changed || now.health() != last.health() || now.suspected != last.suspected
		}
	}
	// A process that cannot reach itself may be the one that is cut off.
	if ctx.Err() != nil || next[w.self].missed > 0 {
		return false
	}
	w.known.Store(&next)
	return changed
}

// listPorts prepares a round. It leaves out the addresses that this process must not connect to.
func (w *pinger) listPorts(fleet *fleet) {
	targets := map[process]entry{}
	for _, x := range fleet.indexers {
		for _, e := range filter(x.all(), w.mayPing) {
			targets[e.process()] = e
		}
	}
	if len(targets) == 1 {
		delete(targets, w.self)
	}
	for _, p := range w.ports {
		p.results = nil
	}
	for who, e := range targets {
		p := w.ports[who.address]
		if p == nil {
			p = &port{address: who.address}
			w.ports[who.address] = p
		}
		p.results = append(p.results, pingResult{entry: e})
	}
	for address, p := range w.ports {
		if len(p.results) == 0 {
			p.hold(nil)
			delete(w.ports, address)
		}
	}
}

func (w *pinger) mayPing(e entry) bool {
	at, err := netip.ParseAddrPort(e.address())
	if err != nil {
		return false
	}
	return e.address() == w.self.address || w.mayReach == nil || w.mayReach(at.Addr()) == nil
}

// ping fills in the results of a port.
func (w *pinger) ping(ctx context.Context, fleet *fleet, p *port, probe bool) {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	failure, err := p.connect(ctx)
	pingOurs := sync.OnceValue(func() error { return plane.Ping(ctx, p.address) })
	var tests sync.WaitGroup
	for i := range p.results {
		r := &p.results[i]
		models := fleet.baseModels(r.group())
		switch {
		case err != nil:
			r.outcome = failure
			r.err = err
		case r.ours():
			tests.Go(func() { r.set(pingOurs()) })
		case probe && len(models) > 0:
			p.probed = time.Now()
			tests.Go(func() { r.set(askAll(ctx, &w.caller, r.entry, models)) })
		}
	}
	tests.Wait()
	p.noteSuccessor()
}

func (r *pingResult) set(err error) {
	r.err = err
	switch {
	case err == nil:
		r.outcome = answered
	case errors.Is(err, errRefused):
		r.outcome = refusedModel
	case errors.Is(err, plane.ErrNoAcknowledgement):
		r.outcome = hung
		r.err = errors.New("it accepts connections, but reads no request")
	default:
		r.outcome = unreachable
	}
}

// noteSuccessor finds the indexers of Dynamo that do not respond at a port where another does.
func (p *port) noteSuccessor() {
	if !slices.ContainsFunc(p.results, func(r pingResult) bool { return r.theirs() && r.outcome == answered }) {
		return
	}
	for i, r := range p.results {
		if r.theirs() && r.err != nil {
			p.results[i].set(fmt.Errorf("the indexer at %.80q %w: another has taken its port", p.address, errRefused))
		}
	}
}

// connect renews the idle connection, because a firewall may forget an old one.
func (p *port) connect(ctx context.Context) (outcome, error) {
	dialer := net.Dialer{KeepAlive: -1}
	conn, err := dialer.DialContext(ctx, "tcp", p.address)
	switch {
	case err == nil:
		p.hold(conn)
		return untested, nil
	case !errors.Is(err, syscall.ECONNREFUSED):
		return unreachable, err
	case p.idle == nil:
		return closedPort, err
	case closedByPeer(p.idle):
		return exited, err
	}
	return unreachable, err
}

func (p *port) hold(conn net.Conn) {
	if p.idle != nil {
		p.idle.Close()
	}
	p.idle = conn
}

func closedByPeer(conn net.Conn) bool {
	_ = conn.SetReadDeadline(time.Now().Add(surveyEvery)) // fails only if the read does
	_, err := conn.Read(make([]byte, 1))
	return err != nil && !errors.Is(err, os.ErrDeadlineExceeded)
}

// watchPeers wakes the announcer when an indexer's health changes.
func (q *QueryServer) watchPeers(ctx context.Context) {
	every(ctx, pingEvery, func() {
		if fleet := q.fleet.Load(); len(fleet.indexers) > 0 && q.pinger.round(ctx, fleet, probeEvery) {
			q.observed.raise()
		}
	})
}
