package dynamo

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/kvcluster/kvcluster/cmd/internal/node/dynamo/registry"
)

// role is what a query server does for Dynamo's frontends.
type role string

const (
	serving role = "serving" // they query it
	standby role = "standby" // it takes over if Dynamo's indexer dies
	shadow  role = "shadow"  // it waits for a switch
	waiting role = "waiting" // it is loading or stopping, or has no component to serve
)

// roles has all roles. A query server has the first that it has in any component.
var roles = []role{serving, standby, shadow, waiting}

// status is what a query server tells about itself. It is immutable.
type status struct {
	role        role
	unready     string // why /ready fails; "" = it succeeds
	unserved    int    // components without any indexer
	dispensable bool   // no request depends on this process
}

func (s *standing) role(x indexers) role {
	switch {
	case s.announced:
		return serving
	case s.state == registry.ShadowLoaded && slices.ContainsFunc(x.records, entry.theirs): // else a rollout could replace the last indexer
		return shadow
	case s.state == registry.Loaded && x.switchedBack():
		return standby
	}
	return waiting
}

// assess returns the status that follows from the standings, and the first reason for an absence.
func (a *announcer) assess(fleet *fleet) (now status, absence string) {
	now = status{role: waiting, dispensable: true}
	for _, group := range slices.Sorted(maps.Keys(fleet.groups)) {
		if !fleet.groups[group].queried() {
			continue
		}
		s := a.groups[group]
		x := fleet.indexers[group]
		if r := s.role(x); slices.Index(roles, r) < slices.Index(roles, now.role) {
			now.role = r
		}
		if len(x.records) == 0 {
			now.unserved++
		}
		unneeded := s.runningState(a.cfg.Shadow).Shadow() || slices.ContainsFunc(x.records, entry.theirs)
		now.dispensable = now.dispensable && unneeded && !s.announced
		absence = cmp.Or(absence, a.absence(group, fleet))
	}
	return now, absence
}

// publish sets the faults and the status after a step.
func (a *announcer) publish(failure error) {
	fleet := a.fleet.Load()
	table := a.table.Snapshot()
	last := a.status.Load()
	now, absence := a.assess(fleet)
	a.faults.set(faultDiscovery, table.Err, "cannot read Dynamo's discovery, so workers stay as registered; check DYN_DISCOVERY_BACKEND and its settings")
	a.faults.set(faultAnnounce, failure, "cannot write to Dynamo's discovery")
	a.faults.setText(faultRecords, fleet.unsupported)
	a.faults.setText(faultAbsent, absence)
	a.faults.setText(faultInexact, fleet.inexact)
	// In Kubernetes, all of a pod's records stop counting when it is unready. One announced group is therefore
	// enough, and a failed write, which leaves the earlier records there, changes nothing.
	now.unready = last.unready
	switch {
	case table.Listed.IsZero():
		return
	case failure != nil && !a.backend.Moves():
	case failure != nil:
		now.unready = "cannot write to Dynamo's discovery"
	case now.role == serving, now.role == shadow:
		now.unready = ""
	case absence != "" || table.Version == fleet.version: // an older fleet may lack workers only because it precedes the list
		now.unready = absence
	}
	if now.role == shadow && last.role != shadow {
		a.log.Info("the caches are loaded, and this shadow gets no query; compare the indexers with kvcluster switch --dry-run")
	}
	a.status.Store(&now)
}

func (a *announcer) publishStop() {
	now, _ := a.assess(a.fleet.Load())
	now.role = waiting
	now.unready = "stopping"
	a.status.Store(&now)
}

// absence says why this query server gets no queries for a group. It returns "" if it does, or is a working shadow.
func (a *announcer) absence(group string, fleet *fleet) string {
	s := a.groups[group]
	why := "its record has not appeared"
	switch r := s.role(fleet.indexers[group]); {
	case r == serving, r == shadow:
		return ""
	case r == standby:
		why = "it was switched to Dynamo's indexer; stop kvcluster dynamo, or run kvcluster switch --to kvcluster"
	case s.conflict != "":
		why = s.conflict + ", and then restart kvcluster dynamo; or exclude that namespace with DYN_NAMESPACE"
	case !s.loaded:
		why = fmt.Sprintf("the caches of %d of %d ranks are loaded; if that lasts, see kvcluster workers", (*a.loads.Load())[group].active, fleet.groups[group].ranks)
	case s.state.Shadow():
		why = "this is a shadow, and Dynamo's indexer is not announced; start it, or run kvcluster switch --to kvcluster"
	}
	return fmt.Sprintf("not announced for %.80q: %s", group, why)
}
