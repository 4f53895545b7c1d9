package dynamo

import (
	"maps"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/router/dynamo/registry"
)

const (
	// Frontends query the records in turn. An indexer is starved if it has got no query while another got starveQueries
	// for each of its records. Those count from starveAfter after it got a record, which the frontends see later than we do.
	// The verdict waits as long again, because the counts come with the pings.
	starveQueries = 20
	starveAfter   = 3 * time.Second
	// retryEvery is how long a query server that is locked out stays away.
	retryEvery = 15 * time.Minute
)

// groupState is this query server's part in one routing group. Its phases are the fields state and reach. The embedded
// facts are observed or derived anew in each step of the announcer, and the phases follow from them.
type groupState struct {
	state   registry.State // Stopping if it must hold no record
	reach   registry.Reach // whether frontends' queries have reached it since it was announced
	lockOut lockOut

	groupFacts
	switchFacts
	recordFacts
	electionFacts
	queryFacts
}

// groupFacts is what discovery and the nodes have shown of a group.
type groupFacts struct {
	seen         time.Time // when the group last had workers
	conflict     string    // why no query server can serve the group
	conflictSeen time.Time
	loaded       bool // the nodes have had the group's caches
}

// switchFacts follow from the operator's last kvcluster switch.
type switchFacts struct {
	choice     registry.Side // the last that was stored, which is kept if discovery loses its data
	switchedAt time.Time     // when this server saw the choice change
	switching  bool          // see situation
	shadow     bool          // this server waits for a switch, or did until it began to stop
	recalled   bool          // a switch to Dynamo's indexer has found this server announced, and it still is
}

// recordFacts describe this server's records in discovery.
type recordFacts struct {
	announced bool                         // it holds a record, or has asked for one where records do not move
	heldSince time.Time                    // zero while discovery shows no record of it
	succeeded bool                         // the presence records of its predecessors are removed
	evictions map[process]*registry.Record // the last record that it took from each indexer that has not responded since
}

// electionFacts are the results of this server's last plan.
type electionFacts struct {
	elected   bool      // the plan has left it its records
	electedAt time.Time // the last step that has found elected set
	finishing bool      // it is loading, and keeps its records for a moment although it is not elected
	claiming  bool      // the plan would have taken a record, if frontends had queried this server
	undecided bool      // it is claiming, or another query server is unconfirmed although it has or should get a record
}

// queryFacts count the frontends' queries.
type queryFacts struct {
	served     uint64 // until the current step
	lastServed time.Time
	queried    bool                // some have come since the step before
	droughts   map[process]drought // of the query servers that have records; the zero key is this one
}

// lockOut keeps a query server without records. The zero value does not.
type lockOut struct {
	until time.Time
	// brief ends it once the other indexers respond. Frontends have reached this server, or have had no time to.
	brief bool
}

// drought follows an indexer while its count of queries does not rise.
type drought struct {
	own, others uint64    // the counts at its beginning
	countsFrom  time.Time // before that, the frontends may not know its record
	due         time.Time // zero until the others have got enough
	starved     bool
	passedOver  bool // it is unconfirmed, and the others have got some
}

// runningState returns the state of a query server that does not stop.
func (s *groupState) runningState() registry.State {
	switch {
	case s.shadow && s.loaded:
		return registry.ShadowLoaded
	case s.shadow:
		return registry.ShadowLoading
	case s.lockOut != lockOut{}:
		return registry.LockedOut
	case s.loaded:
		return registry.Loaded
	}
	return registry.Loading
}

// health returns that of another indexer. If a record that this server took has returned, another process reaches
// that indexer and knows better, unless it has not yet noticed a death. A stop cannot wait for proof of a lock-out,
// so it prefers any working indexer to one that the frontends have passed over.
func (s *groupState) health(x indexers, e entry, p peer) health {
	taken := s.evictions[e.process()]
	lagging := slices.ContainsFunc(x.leadingTo(e), func(r entry) bool { return r.Record == taken })
	justDied := p.last == dead && p.missed <= noticePings
	d := s.droughts[e.process()]
	switch {
	case (d.starved || d.passedOver && s.state == registry.Stopping) && p.last != dead:
		return suspect
	case taken != nil && x.hasRecord(e) && !lagging && !justDied && !d.starved:
		return unverified
	}
	return p.health()
}

// plan takes a record only after a query that has come since there is reason to. An older query would not show that
// this server is still on the frontends' side of a network partition.
func (s *groupState) plan(now situation) []change {
	self, _ := now.server(now.self)
	elected := now.elect()
	s.elected = includes(elected, self)
	if s.finishing && !s.elected {
		return nil
	}
	unproven := now.plan()
	now.queried = true
	proven := now.plan()
	if s.claiming && s.queried {
		s.claiming = false
		return proven
	}
	s.claiming = len(proven) > len(unproven)
	awaited := func(server entry) bool {
		return server.Note.Reach == registry.Unconfirmed && (now.hasRecord(server) || includes(elected, server))
	}
	s.undecided = s.claiming || s.announced && slices.ContainsFunc(now.servers, awaited)
	return unproven
}

// weighQueries updates what the frontends' queries show about the query servers of a group.
func (a *announcer) weighQueries(fleet *fleet, group string, now time.Time) {
	s := a.groups[group]
	served := a.arrivals.of(group).Load()
	s.queried = served > s.served
	s.served = served
	if s.queried {
		s.lastServed = now
		s.reach = registry.Confirmed
	}
	known := a.pinger.peers()
	maps.DeleteFunc(s.evictions, func(who process, _ *registry.Record) bool { return known[who].missed == 0 })
	a.followDroughts(fleet, group, now)
	a.decideLockOut(s, fleet.indexers[group], now)
}

// followDroughts compares each other query server with this one. Dynamo's indexer does not tell its counts, nor does a
// query server that gets no pings. So until this one is confirmed, it compares itself with the seconds in which a worker
// has finished a request.
func (a *announcer) followDroughts(fleet *fleet, group string, now time.Time) {
	s := a.groups[group]
	x := fleet.indexers[group]
	last := s.droughts
	s.droughts = map[process]drought{}
	follow := func(who process, reach registry.Reach, own, others uint64, records int) {
		d, ongoing := last[who]
		if !ongoing {
			d = drought{own: own, others: others, countsFrom: now.Add(starveAfter)}
		} else if own != d.own {
			d = drought{own: own, others: others}
		}
		d.passedOver = reach == registry.Unconfirmed && (d.passedOver || others > d.others)
		if now.Before(d.countsFrom) {
			d.others = others
		}
		if d.due.IsZero() && others-d.others >= starveQueries*uint64(records) {
			d.due = now.Add(starveAfter)
		}
		d.starved = !d.due.IsZero() && !now.Before(d.due)
		s.droughts[who] = d
	}
	held := len(x.heldBy(a.id))
	if held == 0 {
		return
	}
	for _, e := range filter(distinct(x.records), func(e entry) bool { return e.address() != a.pinger.address }) {
		p := a.pinger.peers()[e.process()]
		if p.responds() && p.served != nil || x.reach(e) == registry.Unconfirmed {
			follow(e.process(), x.reach(e), p.served[group], s.served, held)
		}
		mayGetQueries := e.theirs() || x.reach(e) == registry.Confirmed && p.served == nil
		if mayGetQueries && s.reach != registry.Confirmed && fleet.groups[group].queried() {
			a.trafficWanted.raise()
			follow(process{}, s.reach, s.served, a.finished.of(group).Load(), 1)
		}
	}
}

// decideLockOut keeps this server away if it is starved, or if another has taken its records. That one is queried, and
// has found this one starved or unreachable.
func (a *announcer) decideLockOut(s *groupState, x indexers, now time.Time) {
	others := filter(x.records, func(e entry) bool { return e.Note.Holder != a.id })
	holds := len(others) < len(x.records)
	lost := s.elected && !s.heldSince.IsZero() && !holds
	taken := lost && slices.ContainsFunc(x.servers, func(e entry) bool {
		return e.Note.Reach == registry.Confirmed && e.Note.State != registry.Stopping && x.hasRecord(e)
	})
	sidecar := slices.ContainsFunc(others, func(e entry) bool { return e.address() == a.pinger.address })
	switch {
	case taken && !sidecar:
		s.lockOut = lockOut{until: now.Add(retryEvery), brief: s.reach == registry.Confirmed || now.Sub(s.heldSince) < starveAfter}
		s.reach = registry.Unconfirmed
	case s.queried, sidecar, now.After(s.lockOut.until) && s.lockOut != lockOut{}:
		s.lockOut = lockOut{}
	case s.droughts[process{}].starved:
		s.lockOut = lockOut{until: now.Add(retryEvery)}
	}
	known := a.pinger.peers()
	// While it loads, it would return at once to replace an indexer that it has never reached.
	unreached := func(e entry) bool { return known[e.process()].lost() || !s.loaded && known[e.process()].silent() }
	if s.lockOut.brief && !slices.ContainsFunc(others, unreached) {
		s.lockOut = lockOut{}
	}
	if !holds {
		s.heldSince = time.Time{}
	} else if s.heldSince.IsZero() {
		s.heldSince = now
	}
}
