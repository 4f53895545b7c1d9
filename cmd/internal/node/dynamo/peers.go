package dynamo

import (
	"fmt"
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

// outcome is the result of one ping.
type outcome int

const (
	untested     outcome = iota // it accepts connections, and no test query was due
	answered                    // it has responded
	refusedModel                // it has responded, with an error
	exited                      // it has closed the connection of the last ping, and refuses new ones
	hung                        // it accepts connections, and reads no request
	closedPort                  // it has refused every connection from this process
	unreachable                 // any other failure, which may lie in this process's own network
)

// peer is what pings have shown about one indexer. Its methods are pure.
type peer struct {
	last      outcome // of the last ping that has tested it
	err       error   // of that ping
	verified  bool    // it has responded at least once
	missed    int     // pings since its last response
	suspected int     // the part of missed since there is reason to take its records
}

// observe adds a ping. queried says that a frontend has been served since the ping before. That shows that this process
// is not the one that is cut off, so it could serve an unreachable indexer's queries too.
func (p peer) observe(result outcome, err error, queried bool) peer {
	switch result {
	case untested:
		return p
	case answered, refusedModel:
		return peer{last: result, err: err, verified: true}
	}
	p.last = result
	p.err = err
	p.missed++
	evidence := result == closedPort
	if p.verified {
		evidence = result == hung || queried || p.suspected > 0
	}
	if evidence && p.silent() {
		p.suspected++
	} else {
		p.suspected = 0
	}
	return p
}

func (p peer) silent() bool { return p.missed >= deadPings }

func (p peer) newlySuspected() bool { return p.health() == suspect && p.suspected <= deadPings }

func (p peer) newlyDead() bool { return p.health() == dead && p.missed <= noticePings }

func (p peer) health() health {
	switch {
	case p.last == answered:
		return healthy
	case p.last == refusedModel:
		return broken
	case p.last == exited && p.missed >= gonePings:
		return gone
	case p.last == exited:
		return dead
	case p.suspected > 0:
		return suspect
	}
	return unverified
}

// fault says why the indexer at an address fails queries. The silence of one that has never responded is no fault.
func (p peer) fault(address string) string {
	switch {
	case p.last == refusedModel:
		return fmt.Sprintf("%v; restart it while no adapter is loaded", p.err)
	case p.last == exited:
		return fmt.Sprintf("the indexer at %.80q has ended, and refuses connections", address)
	case p.verified && p.silent():
		return fmt.Sprintf("the indexer at %.80q has stopped responding (%v); check that process, and the network between it and the query servers", address, p.err)
	}
	return ""
}

// peers has the state of each indexer at one time. It is immutable.
type peers map[process]peer

// undecided reports whether the next pings may show that an indexer has stopped responding.
func (known peers) undecided() bool {
	for _, p := range known {
		if p.missed > 0 && !p.silent() || p.newlySuspected() {
			return true
		}
	}
	return false
}
