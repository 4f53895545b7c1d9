package dynamo

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	plane "github.com/kvcluster/kvcluster/transport/dynamo"
)

const (
	// deadPings is the number of pings in a row after which an indexer has stopped responding.
	deadPings = 2
	// noticePings are enough for every other query server to notice a death too.
	noticePings = 4 * deadPings
	// gonePings take a minute or more, which outlasts a lease.
	gonePings = int(time.Minute / pingEvery)
)

// peer is what pings have shown about one indexer. Its methods are pure.
type peer struct {
	last     health    // as the last ping alone shows it
	err      error     // of that ping
	served   totals    // the frontends' queries that a query server has reported in its last response; nil = unknown
	verified bool      // it has responded at least once
	missed   int       // pings since its last response
	probed   time.Time // when it last got a test query
	// idle is the last connection that it has accepted; nil = none. It sends no packet, so a firewall has none to reject,
	// whereas the end of the process closes it.
	idle net.Conn
}

func (p peer) observe(result health, err error) peer {
	p.last = result
	p.err = err
	p.missed++
	if p.responds() {
		p.verified = true
		p.missed = 0
	}
	return p
}

func (p peer) responds() bool { return p.last == healthy || p.last == broken }

func (p peer) silent() bool { return p.missed >= deadPings }

// lost reports whether the indexer has stopped responding. One that never has may only be behind a firewall.
func (p peer) lost() bool { return p.verified && p.silent() }

func (p peer) health() health {
	switch {
	case p.last == dead && p.missed >= gonePings:
		return gone
	case p.last == unverified && p.lost():
		return suspect
	case p.last == suspect && !p.silent():
		return unverified
	}
	return p.last
}

// peers has the state of each indexer at one time. It is immutable.
type peers map[process]peer

const (
	pingEvery   = 250 * time.Millisecond
	pingTimeout = time.Second
	// probeEvery is how often a working indexer of Dynamo gets a test query. The pings in between only connect.
	probeEvery = time.Second
)

// pinger follows the health of all indexers in discovery. It is safe for concurrent use.
type pinger struct {
	address  string                 // of this process, and of its sidecars and predecessors, which therefore get no ping
	mayReach func(netip.Addr) error // nil = all addresses
	caller   plane.Caller
	known    atomic.Pointer[peers]
	rounds   sync.Mutex // held during a round
}

func (w *pinger) peers() peers { return *w.known.Load() }

func (w *pinger) close() {
	w.round(context.Background(), newFleet(), 0)
	w.caller.Close()
}

// round pings all indexers at once, and reports whether that may call for a change. Dynamo's indexers get a test query
// if their last one has failed, or is older than probeAfter.
func (w *pinger) round(ctx context.Context, fleet *fleet, probeAfter time.Duration) (changed bool) {
	w.rounds.Lock()
	defer w.rounds.Unlock()
	targets := map[process]entry{}
	for _, x := range fleet.indexers {
		for _, e := range filter(x.all(), w.mayPing) {
			targets[e.process()] = e
		}
	}
	known := w.peers()
	next := peers{}
	var storing sync.Mutex
	var pings sync.WaitGroup
	for who, e := range targets {
		pings.Go(func() {
			p := w.ping(ctx, known[who], e, fleet.baseModels(e.group()), probeAfter)
			storing.Lock()
			defer storing.Unlock()
			next[who] = p
			changed = changed || p.health() != known[who].health()
		})
	}
	pings.Wait()
	for who, p := range known {
		if p.idle != nil && p.idle != next[who].idle {
			p.idle.Close()
		}
	}
	w.known.Store(&next)
	return changed
}

func (w *pinger) mayPing(e entry) bool {
	at, err := netip.ParseAddrPort(e.address())
	return err == nil && e.address() != w.address && (w.mayReach == nil || w.mayReach(at.Addr()) == nil)
}

// ping renews the idle connection, because a firewall may forget an old one.
func (w *pinger) ping(ctx context.Context, p peer, e entry, models []string, probeAfter time.Duration) peer {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), pingTimeout)
	defer cancel()
	dialer := net.Dialer{KeepAlive: -1}
	conn, err := dialer.DialContext(ctx, "tcp", e.address())
	refused := errors.Is(err, syscall.ECONNREFUSED)
	switch {
	case refused && p.idle == nil: // it may have ended before this process began
		return p.observe(suspect, err)
	case refused && closedByPeer(p.idle):
		return p.observe(dead, err)
	case err != nil:
		return p.observe(unverified, err)
	}
	p.idle = conn
	switch {
	case e.ours():
		p.served, err = inquire(ctx, e.address(), topicServed)
	case len(models) == 0, p.responds() && time.Since(p.probed) < probeAfter:
		return p
	default:
		p.probed = time.Now()
		err = askAll(ctx, &w.caller, e, models)
	}
	switch {
	case err == nil:
		return p.observe(healthy, nil)
	case errors.Is(err, errRefused):
		return p.observe(broken, err)
	}
	return p.observe(unverified, err)
}

func closedByPeer(conn net.Conn) bool {
	_ = conn.SetReadDeadline(time.Now().Add(surveyEvery)) // fails only if the read does
	_, err := conn.Read(make([]byte, 1))
	return err != nil && !errors.Is(err, os.ErrDeadlineExceeded)
}

// watchPeers wakes the announcer when an indexer's health changes.
func (q *QueryServer) watchPeers(ctx context.Context) {
	every(ctx, pingEvery, func() {
		if q.pinger.round(ctx, q.fleet.Load(), probeEvery) {
			q.observed.raise()
		}
	})
}
