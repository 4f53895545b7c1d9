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
	a.unready.Store(new("stopping"))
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
		switch {
		case !a.stopped.IsZero() || abandoned || s.conflict != "":
			s.state = registry.Stopping
		case s.state == registry.Loaded || (*a.loads.Load())[group].complete:
			s.state = registry.Loaded
		default:
			s.state = registry.Loading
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
	var own []*registry.Record
	var held []registry.Key
	for group, s := range a.groups {
		if s.conflict == "" {
			own = append(own, a.record(group, registry.PresenceEndpoint, a.id, registry.Note{State: s.state}))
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
	if err != nil || !a.backend.Moves() || a.behind() {
		return err
	}
	var pings map[process]error
	for group, s := range a.groups {
		switch x := fleet.indexers[group]; {
		case x.admits(s.state):
			err = cmp.Or(err, a.acquire(ctx, group, x))
		case s.state == registry.Stopping && s.announced:
			if pings == nil {
				pings = a.ping(ctx, fleet.processes)
			}
			heirs := x.heirs(func(e entry) bool { return !a.stopped.IsZero() && s.conflict == "" && pings[e.process()] == nil })
			err = cmp.Or(err, a.release(ctx, x.heldBy(a.id), heirs))
		}
	}
	return err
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

// publish sets the faults and the readiness after a step.
func (a *announcer) publish(failure error) {
	fleet, s := a.fleet.Load(), a.table.Snapshot()
	var absence string
	serving := false
	for _, group := range slices.Sorted(maps.Keys(fleet.groups)) {
		if fleet.groups[group].queried() {
			absence, serving = cmp.Or(absence, a.absence(group, fleet)), serving || a.groups[group].announced
		}
	}
	a.faults.set(faultDiscovery, s.Err, "cannot read Dynamo's discovery, so workers stay as registered; check DYN_DISCOVERY_BACKEND and its settings")
	a.faults.set(faultAnnounce, failure, "cannot write to Dynamo's discovery")
	a.faults.setText(faultRecords, fleet.unsupported)
	a.faults.setText(faultAbsent, absence)
	a.faults.setText(faultInexact, fleet.inexact)
	// In Kubernetes, all of a pod's records stop counting when it is unready. One announced group is therefore
	// enough, and a failed write, which leaves the earlier records there, changes nothing.
	switch {
	case s.Listed.IsZero(), failure != nil && !a.backend.Moves():
	case failure != nil:
		a.unready.Store(new("cannot write to Dynamo's discovery"))
	case serving:
		a.unready.Store(new(""))
	case absence != "" || s.Version == fleet.version: // an older fleet may lack workers only because it precedes the list
		a.unready.Store(&absence)
	}
}

// absence says why this query server gets no queries for a group, or returns "".
func (a *announcer) absence(group string, fleet *fleet) string {
	why := "its record has not appeared"
	switch s, l := a.groups[group], (*a.loads.Load())[group]; {
	case s.announced:
		return ""
	case s.conflict != "":
		why = s.conflict + ", and then restart kvcluster dynamo; or exclude that namespace with DYN_NAMESPACE"
	case fleet.indexers[group].switchedBack():
		why = "it was switched to Dynamo's indexer; stop kvcluster dynamo, or run kvcluster switch --to kvcluster"
	case s.state == registry.Loading:
		why = fmt.Sprintf("the caches of %d of %d ranks are loaded; if that lasts, see kvcluster workers", l.active, fleet.groups[group].ranks)
	}
	return fmt.Sprintf("not announced for %.80q: %s", group, why)
}

func (q *QueryServer) record(group, endpoint string, id uint64, note registry.Note) *registry.Record {
	namespace, component, _ := strings.Cut(group, "/")
	return &registry.Record{
		Type: registry.Endpoint, Namespace: namespace, Component: component, Endpoint: endpoint, InstanceID: id,
		Transport: registry.Transport{TCP: q.cfg.Address.String() + "/" + pathPrefix + group}, Codec: "msgpack", Note: note,
	}
}
