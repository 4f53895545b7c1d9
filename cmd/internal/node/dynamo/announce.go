package dynamo

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/node/dynamo/registry"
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

// standing is this query server's part in one routing group.
type standing struct {
	seen         time.Time // when the group last had workers
	conflict     string
	conflictSeen time.Time
	state        registry.State // Stopping if it must hold no record
	shadow       bool           // it waits for a switch, or did until it began to stop
	announced    bool           // it holds a record
	loaded       bool           // the nodes have had the group's caches
	choice       registry.Side  // the last that was stored, which is kept if discovery loses its data
	succeeded    bool           // the presence records of its predecessors are removed
	reach        registry.Reach
	writer       registry.Writer      // the only way in which it changes the records of others
	evictions    map[process]eviction // of the indexers that have not responded since
}

// runningState returns the state of a query server that does not stop.
func (s *standing) runningState() registry.State {
	switch {
	case s.shadow && s.loaded:
		return registry.ShadowLoaded
	case s.shadow:
		return registry.ShadowLoading
	case s.loaded:
		return registry.Loaded
	}
	return registry.Loading
}

// announcer brings discovery to the state that elect.go calls for. It belongs to one goroutine.
type announcer struct {
	*QueryServer
	groups   map[string]*standing
	stopping bool
}

// announce keeps the fleet and the records current until ctx ends, and then leaves.
func (q *QueryServer) announce(ctx context.Context) error {
	a := &announcer{QueryServer: q, groups: map[string]*standing{}}
	writing := context.WithoutCancel(ctx) // so that no announcement takes effect after the withdrawal
	pinged := false
	for ctx.Err() == nil {
		began := time.Now()
		a.resurvey()
		if fleet := a.fleet.Load(); len(fleet.indexers) > 0 && !pinged {
			pinged = true
			a.pinger.begin(ctx, fleet)
		}
		_, err := a.step(writing)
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

// situation returns what this query server knows about a group in which it has a standing.
func (a *announcer) situation(fleet *fleet, group string) situation {
	return situation{indexers: fleet.indexers[group], choice: a.groups[group].choice, health: a.view(fleet.indexers[group], group).health, moves: a.backend.Moves()}
}

func (a *announcer) view(x indexers, group string) view {
	return view{indexers: x, self: a.pinger.self, known: a.pinger.peers(), evictions: a.groups[group].evictions, moves: a.backend.Moves()}
}

// observe updates the standings.
func (a *announcer) observe(fleet *fleet, now time.Time) {
	for group := range fleet.groups {
		a.groups[group] = cmp.Or(a.groups[group], &standing{evictions: map[process]eviction{}})
		a.groups[group].seen = now
	}
	known := a.pinger.peers()
	for group, s := range a.groups {
		x := fleet.indexers[group]
		maps.DeleteFunc(s.evictions, func(who process, _ eviction) bool { return known[who].missed == 0 })
		abandoned := now.Sub(s.seen) > keepGroups
		if x.conflict != "" || now.Sub(s.conflictSeen) > keepGroups {
			s.conflict = x.conflict
			s.conflictSeen = now
		}
		a.adoptChoice(group, fleet.choice(group))
		s.loaded = s.loaded || (*a.loads.Load())[group].complete
		s.state = s.runningState()
		if a.stopping || abandoned || s.conflict != "" {
			s.state = registry.Stopping
		}
		announced := len(x.heldBy(a.id)) > 0
		if !a.backend.Moves() {
			announced = s.conflict == "" && a.situation(fleet, group).announces(a.id)
		}
		if announced != s.announced {
			a.log.Info("the announcement for a Dynamo component has changed", "routing_group", group, "announced", announced)
		}
		s.announced = announced
		s.reach = a.arrivals.reach(group, announced)
		s.writer = a.writerFor(s)
		if abandoned && !announced {
			delete(a.groups, group)
		}
	}
}

// writerFor gives a shadow no access to discovery, except while it returns the queries that a switch gave it.
func (a *announcer) writerFor(s *standing) registry.Writer {
	if s.shadow && !s.announced {
		return readOnly{}
	}
	return a.backend
}

func (a *announcer) adoptChoice(group string, stored registry.Side) {
	s := a.groups[group]
	if a.cfg.Shadow && stored == registry.KVCluster && s.choice != stored {
		a.log.Warn("this query server serves a deployment although it was started with --shadow, because the last switch chose kvcluster. "+
			"Requests fail if it is killed. To end the trial, run kvcluster switch --to dynamo", "routing_group", group)
	}
	s.choice = cmp.Or(stored, s.choice)
	s.shadow = a.cfg.Shadow && s.choice != registry.KVCluster
}

// step writes this query server's own records, and makes the changes that are due. They come back through the table, and
// cause the next step. It reports whether discovery was already in order.
func (a *announcer) step(ctx context.Context) (settled bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	fleet := a.fleet.Load()
	a.observe(fleet, time.Now())
	if err := a.announceOwn(ctx, fleet); err != nil {
		return false, err
	}
	settled = true
	for group, s := range a.groups {
		now := a.situation(fleet, group)
		changes, current := a.changes(fleet, group, now)
		failure := apply(ctx, s.writer, changes)
		if errors.Is(failure, errReadOnly) {
			continue
		}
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
	changes := now.plan(a.id)
	if s.choice != "" && fleet.choice(group) == "" {
		changes = append(changes, choiceChange(fleet, group, s.choice))
	}
	return changes, true
}

func (a *announcer) isPredecessor(server entry) bool {
	return server.InstanceID != a.id && server.Note.Name == a.cfg.Name && server.address() == a.cfg.Address.String()
}

func (a *announcer) noteEvictions(s *standing, now situation, changes []change) {
	for _, c := range changes { // a record that a stop returns as a last resort overrules nothing
		if heir := (entry{c.key, c.next}); c.next != nil && c.next.Type == registry.Endpoint && now.fails(heir) {
			delete(s.evictions, heir.process())
		}
	}
	for _, e := range now.evictedBy(changes) {
		a.faults.note(faultPeer, "requests may have failed until this query server took the records of the indexer at %.80q, which failed its test; see that indexer's log", e.address())
		s.evictions[e.process()] = eviction{now.health(e), e.Record}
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
			own = append(own, a.record(group, plane.QueryEndpoint, registry.Note{Holder: a.id}))
		}
		for _, e := range fleet.indexers[group].heldBy(a.id) {
			held = append(held, e.key)
		}
	}
	err := a.backend.Announce(ctx, a.table, own, held)
	if errors.Is(err, registry.ErrLeaseLost) {
		a.faults.note(faultLease, "%v; requests may have failed until the records were restored", err)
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
