package dynamo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/router/dynamo/registry"
	plane "github.com/kvcluster/kvcluster/transport/dynamo"
)

const (
	// surveyEvery is the least time between two surveys. It is short, because the requests for a new component fail until it is announced.
	surveyEvery  = 50 * time.Millisecond
	refreshEvery = time.Second
	writeTimeout = 3 * time.Second
	// keepGroups is how long a component without workers stays announced, so that their return fails no request.
	// A conflict lasts as long, because the indexer behind it could not restart beside a query server.
	keepGroups = 10 * time.Minute
)

// announcer brings discovery to the state that elect.go calls for. It belongs to one goroutine.
type announcer struct {
	*QueryServer
	groups   map[string]*groupState
	stopping bool
}

// announce keeps the fleet and the records current until ctx ends, and then leaves.
func (q *QueryServer) announce(ctx context.Context) error {
	a := &announcer{QueryServer: q, groups: map[string]*groupState{}}
	writing := context.WithoutCancel(ctx) // so that no announcement takes effect after the withdrawal
	for ctx.Err() == nil {
		began := time.Now()
		a.resurvey()
		if len(a.pinger.peers()) == 0 { // the first plan would pass over a working fallback
			a.pinger.round(ctx, a.fleet.Load(), probeEvery)
		}
		_, err := a.step(writing, time.Now())
		a.publish(err)
		earliest := time.Now().Add(surveyEvery)
		select {
		case <-q.table.Changed():
		case <-q.observed:
		case <-time.After(refreshEvery - time.Since(began)):
		case <-ctx.Done():
		}
		time.Sleep(time.Until(earliest))
	}
	return a.leave(writing)
}

func (a *announcer) resurvey() {
	if s, changes := a.table.Take(); s.Version != a.fleet.Load().version {
		a.fleet.Store(a.surveyor.next(s, changes))
		a.surveyed.raise()
	}
}

// situation returns what this query server knows about a group for which it has a groupState.
func (a *announcer) situation(fleet *fleet, group string) situation {
	s := a.groups[group]
	x := fleet.indexers[group]
	known := a.pinger.peers()
	loading := x.serversIn(registry.Loading, registry.ShadowLoading)
	return situation{
		indexers:  x,
		choice:    s.choice,
		moves:     a.backend.Moves(),
		forced:    slices.ContainsFunc(x.records, func(e entry) bool { return !e.Note.Interim && includes(loading, e) }),
		self:      a.id,
		blind:     (*a.loads.Load())[group].active == 0,
		stopping:  s.state == registry.Stopping,
		switching: s.switching,
		bystander: !s.announced || s.recalled || s.state == registry.LockedOut,
		health: func(e entry) health {
			if e.address() == a.pinger.address {
				return healthy
			}
			return s.health(x, e, known[e.process()])
		},
	}
}

// observe updates the state of each group.
func (a *announcer) observe(fleet *fleet, now time.Time) {
	for group := range fleet.groups {
		a.groups[group] = cmp.Or(a.groups[group], &groupState{reach: registry.Unconfirmed, recordFacts: recordFacts{evictions: map[process]*registry.Record{}}})
		a.groups[group].seen = now
	}
	for group, s := range a.groups {
		x := fleet.indexers[group]
		abandoned := now.Sub(s.seen) > keepGroups
		if x.conflict != "" || now.Sub(s.conflictSeen) > keepGroups {
			s.conflict = x.conflict
			s.conflictSeen = now
		}
		a.weighQueries(fleet, group, now)
		a.adoptChoice(group, fleet.choice(group), now)
		load := (*a.loads.Load())[group]
		s.loaded = s.loaded || load.complete
		s.state = s.runningState()
		if a.stopping || abandoned || s.conflict != "" {
			s.state = registry.Stopping
		}
		if s.elected {
			s.electedAt = now
		}
		announced := len(x.heldBy(a.id)) > 0
		self, present := x.server(a.id)
		// It may lag behind a loaded peer by only one poll. Where records do not move, yielding fails the open queries.
		mayYield := a.backend.Moves() && load.measured.After(s.electedAt) || now.Sub(s.electedAt) >= faultAfter
		s.finishing = announced && present && self.Note.State == registry.Loading && (s.loaded || !mayYield)
		if !a.backend.Moves() {
			announced = s.finishing || s.conflict == "" && a.situation(fleet, group).announces()
		}
		if announced != s.announced {
			a.log.Info("the announcement for a Dynamo component has changed", "routing_group", group, "announced", announced)
		}
		s.announced = announced
		s.recalled = s.recalled && announced
		if !announced {
			s.reach = registry.Unconfirmed
		}
		if abandoned && !announced {
			delete(a.groups, group)
			a.arrivals.Delete(group)
		}
	}
}

func (a *announcer) adoptChoice(group string, stored registry.Side, now time.Time) {
	s := a.groups[group]
	if a.cfg.Shadow && stored == registry.KVCluster && s.choice != stored {
		a.log.Warn("this query server serves a deployment although it was started with --shadow, because the last switch chose kvcluster. "+
			"Requests fail if it is killed. To end the trial, run kvcluster switch --to dynamo", "routing_group", group)
	}
	if stored != "" && stored != s.choice {
		s.choice = stored
		s.recalled = stored == registry.Dynamo
		s.lockOut = lockOut{}
		if s.state != "" { // otherwise the choice is older than this groupState
			s.switchedAt = now
		}
	}
	s.switching = s.choice == registry.KVCluster && now.Sub(s.switchedAt) < writeTimeout
	s.shadow = a.cfg.Shadow && s.choice != registry.KVCluster
}

// step writes this query server's own records, and makes the changes that are due. They come back through the table, and
// cause the next step. It reports whether discovery was already in order.
func (a *announcer) step(ctx context.Context, at time.Time) (settled bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	fleet := a.fleet.Load()
	a.observe(fleet, at)
	if err := a.announceOwn(ctx, fleet); err != nil {
		return false, err
	}
	settled = true
	for group, s := range a.groups {
		if s.shadow && !s.announced { // it only returns the records that a switch gave it
			continue
		}
		now := a.situation(fleet, group)
		changes, current := a.changes(fleet, group, now)
		failure := apply(ctx, a.backend, changes)
		settled = settled && current && len(changes) == 0
		switch {
		case failure == nil:
			s.succeeded = s.succeeded || current
			a.noteEvictions(s, now, changes)
		case !errors.Is(failure, registry.ErrChanged): // another process was faster
			err = cmp.Or(err, failure)
		}
	}
	return settled, err
}

// changes returns what this query server should write for a group. It writes nothing unless the table is current,
// which it is once it shows the server's own state.
func (a *announcer) changes(fleet *fleet, group string, now situation) (_ []change, current bool) {
	s := a.groups[group]
	if s.conflict != "" {
		return removals(now.heldBy(a.id)), true
	}
	if self, present := now.server(a.id); !present || self.Note.State != s.state {
		return nil, false
	}
	// A crashed process at this address seems to respond, so it could be elected. This happens only once, because a
	// live sidecar can have the same name and address, and then restores its record.
	if predecessors := filter(now.servers, a.isPredecessor); !s.succeeded && len(predecessors) > 0 {
		return removals(predecessors), true
	}
	changes := s.plan(now)
	a.arrivals.of(group).awaited.Store(s.claiming || s.reach != registry.Confirmed)
	if s.choice != "" && fleet.choice(group) == "" {
		changes = append(changes, choiceChange(fleet, group, s.choice))
	}
	return changes, true
}

func (a *announcer) isPredecessor(server entry) bool {
	return server.InstanceID != a.id && server.Note.Name == a.cfg.Name && server.address() == a.cfg.Address.String()
}

// noteEvictions skips the record with which this server announces itself, because the others of its holder remain.
func (a *announcer) noteEvictions(s *groupState, now situation, changes []change) {
	for _, c := range changes {
		if e := (entry{c.key, c.old}); s.announced && c.old != nil && c.old.Type == registry.Endpoint && now.fails(e) {
			a.faults.note(faultPeer, "requests may have failed until this query server took the records of the indexer at %.80q, which failed its test or got no queries; see that indexer's log", e.address())
			s.evictions[e.process()] = e.Record
			delete(s.droughts, e.process())
		}
	}
}

// announceOwn writes the records that end with this process.
func (a *announcer) announceOwn(ctx context.Context, fleet *fleet) error {
	var own []*registry.Record
	var held []registry.Key
	for group, s := range a.groups {
		if s.conflict == "" {
			own = append(own, a.record(group, registry.PresenceEndpoint, registry.Note{State: s.state, Name: a.cfg.Name, Reach: s.reach}))
		}
		if s.announced && !a.backend.Moves() {
			own = append(own, a.record(group, plane.QueryEndpoint, registry.Note{Holder: a.id, Interim: true}))
		}
		for _, e := range fleet.indexers[group].records {
			// Dynamo's indexer renews only the file that it has created, and an expiry fails the record's open queries.
			redirected := e.theirs() && !e.original() && a.pinger.peers()[e.process()].health() == healthy
			if e.Note.Holder == a.id || redirected {
				held = append(held, e.key)
			}
		}
	}
	err := a.backend.Announce(ctx, a.table, own, held)
	if errors.Is(err, registry.ErrLeaseLost) {
		a.faults.note(faultLease, "%v; requests may have failed until the records were restored", err)
		for _, s := range a.groups {
			s.lockOut = lockOut{} // no other indexer has taken them
			s.elected = false
		}
		return a.backend.Announce(ctx, a.table, own, held)
	}
	return err
}

func (q *QueryServer) record(group, endpoint string, note registry.Note) *registry.Record {
	namespace, component, _ := strings.Cut(group, "/")
	return &registry.Record{
		Type: registry.Endpoint, Namespace: namespace, Component: component, Endpoint: endpoint, InstanceID: q.id,
		Transport: registry.Transport{TCP: q.cfg.Address.String() + "/" + pathPrefix + group}, Codec: "msgpack", Note: note,
	}
}

const leaveRemedy = "start kvcluster dynamo, or run kvcluster switch --to dynamo while Dynamo's indexer works"

// leave steps on until discovery has been in order for the drain time, because a query server that stops at the same
// time may hand its records here. It returns an error if the traffic could not be handed over.
func (a *announcer) leave(ctx context.Context) error {
	deadline := time.Now().Add(a.cfg.HandOverTimeout)
	a.awaitSuccessors(ctx)
	began := time.Now()
	a.stopping = true
	a.publishStop()
	defer a.publishStop()
	if len(a.groups) == 0 {
		return nil
	}
	served := map[string]bool{}
	a.noteServed(served)
	for range deadPings { // so that no record goes to an indexer that has just failed
		a.pinger.round(ctx, a.fleet.Load(), 0)
	}
	var failure error
	for unsettled := began; ; time.Sleep(surveyEvery) {
		a.resurvey()
		settled, err := a.step(ctx, time.Now())
		holds := a.noteServed(served)
		a.publishStop()
		limit := writeTimeout
		if len(served) > 0 {
			limit = deadline.Sub(began)
		}
		previous := failure
		failure = nil
		if !settled || holds {
			unsettled = time.Now()
			failure = cmp.Or(err, a.table.Snapshot().Err, errors.New("the records have not settled"))
		}
		if err != nil && len(served) > 0 && fmt.Sprint(previous) != err.Error() {
			a.log.Warn("cannot hand over the traffic yet, so this query server keeps serving", "error", err, "limit", a.cfg.HandOverTimeout)
		}
		if failure == nil && time.Since(unsettled) >= a.cfg.Drain || time.Since(began) >= limit+a.cfg.Drain {
			break
		}
	}
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	if err := a.backend.Announce(ctx, a.table, nil, nil); err != nil {
		a.log.Warn("cannot withdraw from Dynamo's discovery; another query server removes the records, or they expire", "error", err)
	}
	return a.outcome(served, failure)
}

// awaitSuccessors delays a stop while this query server is queried, and another is not yet known to be queried or
// locked out. Afterwards it could no longer take that one's record. Half of the time is left for the hand-over.
func (a *announcer) awaitSuccessors(ctx context.Context) {
	undecided := func(s *groupState) bool { return s.undecided && time.Since(s.lastServed) < starveAfter }
	for began := time.Now(); len(a.groups) > 0 && time.Since(began) < a.cfg.HandOverTimeout/2; time.Sleep(surveyEvery) {
		a.resurvey()
		if _, err := a.step(ctx, time.Now()); err != nil || !slices.ContainsFunc(slices.Collect(maps.Values(a.groups)), undecided) {
			return
		}
	}
}

// noteServed adds the groups in which this query server holds a record, and reports whether there is any.
func (a *announcer) noteServed(served map[string]bool) (holds bool) {
	for group, s := range a.groups {
		if s.announced {
			served[group] = true
			holds = true
		}
	}
	return holds
}

// outcome returns an error for each group whose requests fail although there was a way back. Without one, the stop of
// the last query server is the end of the deployment, and no error.
func (a *announcer) outcome(served map[string]bool, failure error) (err error) {
	fleet := a.fleet.Load()
	suspected := func(e entry) bool { return e.theirs() && a.pinger.peers()[e.process()].health() == suspect }
	for _, group := range slices.Sorted(maps.Keys(served)) {
		if a.groups[group] == nil { // it has had no workers for long
			continue
		}
		x := a.situation(fleet, group)
		cause := cmp.Or(a.failure(x, false), a.firstDoubt(filter(x.records, suspected)))
		switch {
		case !fleet.groups[group].queried():
		case failure != nil && (a.groups[group].announced || cause != ""):
			err = errors.Join(err, fmt.Errorf("cannot hand over the queries of %.80q, so its requests fail: %v; %s", group, failure, leaveRemedy))
		case cause != "" && (a.cfg.Shadow || slices.ContainsFunc(x.fallbacks, func(e entry) bool { return !x.isDead(e) })):
			err = errors.Join(err, fmt.Errorf("cannot return the queries of %.80q to a working indexer: %s; %s", group, cause, leaveRemedy))
		case cause != "" || a.firstDoubt(x.records) != "":
			a.log.Warn("the requests of a Dynamo component may fail from now on: "+cmp.Or(cause, a.firstDoubt(x.records))+"; "+leaveRemedy, "routing_group", group)
		}
	}
	return err
}
