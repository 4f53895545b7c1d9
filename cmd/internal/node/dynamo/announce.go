package dynamo

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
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
	announced    bool           // it holds a record
	loaded       bool           // the nodes have had the group's caches
	choice       registry.Side  // the last that was stored, which is kept if discovery loses its data
	succeeded    bool           // the presence records of its predecessors are removed
}

// runningState returns the state of a query server that does not stop.
func (s *standing) runningState(startedAsShadow bool) registry.State {
	shadow := startedAsShadow && s.choice != registry.KVCluster
	switch {
	case shadow && s.loaded:
		return registry.ShadowLoaded
	case shadow:
		return registry.ShadowLoading
	case s.loaded:
		return registry.Loaded
	}
	return registry.Loading
}

// announcer keeps this query server's records in discovery.
type announcer struct {
	*QueryServer
	groups  map[string]*standing
	stopped time.Time // when it began to stop; zero before
}

// announce keeps the fleet and the records current until ctx ends. It then gives up the records, and returns once
// frontends have had time to see that.
func (q *QueryServer) announce(ctx context.Context) {
	a := &announcer{QueryServer: q, groups: map[string]*standing{}}
	writing := context.WithoutCancel(ctx) // so that no announcement takes effect after the withdrawal
	for ctx.Err() == nil {
		began := time.Now()
		a.resurvey()
		a.publish(a.step(writing))
		earliest := time.Now().Add(surveyEvery)
		select {
		case <-q.table.Changed():
		case <-q.loaded:
		case <-time.After(refreshEvery - time.Since(began)):
		case <-ctx.Done():
		}
		time.Sleep(time.Until(earliest))
	}
	a.leave(writing)
}

func (a *announcer) resurvey() {
	if s, changes := a.table.Take(); s.Version != a.fleet.Load().version {
		a.fleet.Store(a.surveyor.next(s, changes))
		a.surveyed.raise()
	}
}

// leave goes on stepping during the drain, because a query server that stops at the same time may hand its records here.
func (a *announcer) leave(ctx context.Context) {
	a.stopped = time.Now()
	a.publishStop()
	defer a.publishStop()
	if len(a.groups) == 0 {
		return
	}
	for held := a.stopped; time.Since(a.stopped) < a.cfg.Drain+2*writeTimeout; time.Sleep(surveyEvery) {
		a.resurvey()
		if err := a.step(ctx); err != nil || a.behind() || a.holdsRecords() {
			held = time.Now()
		} else if time.Since(held) >= a.cfg.Drain {
			break
		}
	}
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	if err := a.backend.Announce(ctx, a.table, nil, nil); err != nil || a.holdsRecords() {
		a.log.Error("cannot withdraw the records; requests fail until another query server removes them or they expire", "error", err)
	}
}

// behind reports whether the table is older than a recent stop. It may then lack a new record, or a new heir.
func (a *announcer) behind() bool {
	for group, s := range a.groups {
		self, present := a.fleet.Load().indexers[group].server(a.id)
		if s.conflict == "" && (!present || self.Note.State != registry.Stopping) {
			return time.Since(a.stopped) < writeTimeout
		}
	}
	return false
}

func (a *announcer) holdsRecords() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(a.groups)), func(s *standing) bool { return s.announced })
}

// observe updates the standings.
func (a *announcer) observe(fleet *fleet, now time.Time) {
	for group := range fleet.groups {
		a.groups[group] = cmp.Or(a.groups[group], &standing{})
		a.groups[group].seen = now
	}
	for group, s := range a.groups {
		x, abandoned := fleet.indexers[group], now.Sub(s.seen) > keepGroups
		if x.conflict != "" || now.Sub(s.conflictSeen) > keepGroups {
			s.conflict, s.conflictSeen = x.conflict, now
		}
		s.choice = cmp.Or(fleet.choice(group), s.choice)
		s.loaded = s.loaded || (*a.loads.Load())[group].complete
		s.state = s.runningState(a.cfg.Shadow)
		if !a.stopped.IsZero() || abandoned || s.conflict != "" {
			s.state = registry.Stopping
		}
		announced := len(x.heldBy(a.id)) > 0
		if !a.backend.Moves() { // the table lacks this pod's records until it is ready
			announced = x.admits(s.state) || s.announced && s.state == registry.Loading && !x.switchedBack()
		}
		if announced != s.announced {
			a.log.Info("the announcement for a Dynamo component has changed", "routing_group", group, "announced", announced)
		}
		s.announced = announced
		if abandoned && !announced {
			delete(a.groups, group)
		}
	}
}

// step brings the records closer to the standings. Its changes come back through the table, and cause the next step.
func (a *announcer) step(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	fleet := a.fleet.Load()
	a.observe(fleet, time.Now())
	alive := a.liveness(ctx, fleet)
	err := a.returnTraffic(ctx, fleet, alive) // first, so that the frontends always have a record
	if err := a.announceOwn(ctx, fleet); err != nil {
		return err
	}
	if a.behind() {
		return err
	}
	for group, s := range a.groups {
		err = cmp.Or(err, a.adjustRecords(ctx, group, fleet.indexers[group], alive))
		if s.choice == registry.KVCluster && fleet.choice(group) == "" {
			err = cmp.Or(err, storeChoice(ctx, a.backend, fleet, group, s.choice))
		}
	}
	return err
}

// liveness returns a test for the possible heirs. Its first call pings them all.
func (a *announcer) liveness(ctx context.Context, fleet *fleet) func(entry) bool {
	pings := sync.OnceValue(func() map[process]error {
		heirs := map[process]bool{}
		for _, x := range fleet.indexers {
			for _, e := range slices.Concat(x.servers, x.records, x.displaced()) {
				heirs[e.process()] = true
			}
		}
		return a.ping(ctx, slices.Collect(maps.Keys(heirs)))
	})
	return func(e entry) bool { return pings()[e.process()] == nil }
}

// announceOwn writes the records that end with this process.
func (a *announcer) announceOwn(ctx context.Context, fleet *fleet) error {
	var own []*registry.Record
	var held []registry.Key
	for group, s := range a.groups {
		if s.conflict == "" {
			own = append(own, a.record(group, registry.PresenceEndpoint, a.id, registry.Note{State: s.state, Name: a.cfg.Name}))
		}
		if s.announced && !a.backend.Moves() {
			own = append(own, a.record(group, plane.QueryEndpoint, a.id, registry.Note{Holder: a.id}))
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

// adjustRecords changes the records of a group that can outlive this process.
func (a *announcer) adjustRecords(ctx context.Context, group string, x indexers, alive func(entry) bool) error {
	s := a.groups[group]
	if !a.backend.Moves() {
		return a.reclaimTraffic(ctx, s, x)
	}
	if !s.succeeded {
		// A crashed process at this address seems to respond, so it could become an heir. This happens only once, because a
		// live sidecar can have the same name and address, and then restores its record.
		if err := removeAll(ctx, a.backend, filter(x.servers, a.isPredecessor)); err != nil {
			return err
		}
		s.succeeded = true
	}
	switch {
	case x.admits(s.state):
		return a.acquire(ctx, group, x)
	case s.state != registry.Stopping || !s.announced:
		return nil
	case a.stopped.IsZero() || s.conflict != "":
		return removeAll(ctx, a.backend, x.heldBy(a.id))
	}
	return a.release(ctx, x.heldBy(a.id), x.heirs(alive))
}

func (a *announcer) isPredecessor(server entry) bool {
	return server.InstanceID != a.id && server.Note.Name == a.cfg.Name && server.address() == a.cfg.Address.String()
}

// acquire takes over a surplus record, or else creates this query server's first.
func (a *announcer) acquire(ctx context.Context, group string, x indexers) error {
	self, present := x.server(a.id)
	surplus, found := x.surplus(a.id)
	switch {
	case present && found:
		return a.backend.Replace(ctx, surplus.key, surplus.Record, surplus.handedTo(self))
	case present && len(x.heldBy(a.id)) == 0:
		r := entry{Record: a.record(group, plane.QueryEndpoint, x.unusedID(a.id), registry.Note{})}.handedTo(self)
		return a.backend.Replace(ctx, registry.KeyOf(r), nil, r)
	}
	return nil
}

// release divides records among heirs. Without any, it removes them.
func (a *announcer) release(ctx context.Context, records, heirs []entry) (err error) {
	for i, e := range records {
		var next *registry.Record
		if len(heirs) > 0 {
			next = e.handedTo(heirs[i%len(heirs)])
		}
		err = cmp.Or(err, a.backend.Replace(ctx, e.key, e.Record, next))
	}
	return err
}

func (q *QueryServer) record(group, endpoint string, id uint64, note registry.Note) *registry.Record {
	namespace, component, _ := strings.Cut(group, "/")
	return &registry.Record{
		Type: registry.Endpoint, Namespace: namespace, Component: component, Endpoint: endpoint, InstanceID: id,
		Transport: registry.Transport{TCP: q.cfg.Address.String() + "/" + pathPrefix + group}, Codec: "msgpack", Note: note,
	}
}
