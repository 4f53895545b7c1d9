package dynamo

import (
	"net"
	"time"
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
