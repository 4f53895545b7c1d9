package dynamo

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/dynamo/registry"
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
	unserved    int    // components without a working indexer for some of their queries
	deployments []api.DeploymentReport
	lastServed  map[string]time.Time // by deployment; a change causes no report
}

func (s *groupState) role(now situation) role {
	besideTheirs := slices.ContainsFunc(now.records, entry.theirs) // else a rollout could replace the last indexer
	switch {
	case s.announced:
		return serving
	case s.state == registry.ShadowLoaded && besideTheirs:
		return shadow
	case s.state == registry.Loaded && besideTheirs && now.choice == registry.Dynamo:
		return standby
	}
	return waiting
}

// first returns the value that comes earlier in a ranking.
func first[T comparable](ranking []T, a, b T) T {
	if slices.Index(ranking, b) < slices.Index(ranking, a) {
		return b
	}
	return a
}

// assess returns the status that follows from the conditions, and the first reason for an absence.
func (a *announcer) assess(fleet *fleet) (now status, absence string) {
	now = status{role: waiting, lastServed: map[string]time.Time{}}
	deployments := map[string]api.DeploymentReport{}
	reached := map[string]bool{}
	for _, group := range slices.Sorted(maps.Keys(fleet.groups)) {
		if !fleet.groups[group].queried() || a.groups[group] == nil {
			continue
		}
		d := a.describe(fleet, group)
		now.role = first(roles, now.role, role(d.Role))
		if d.Failure != "" {
			now.unserved++
		}
		if other, ok := deployments[d.Name]; ok {
			d = combine(other, d)
		}
		deployments[d.Name] = d
		reached[d.Name] = reached[d.Name] || a.groups[group].reach == registry.Confirmed
		if at := a.groups[group].lastServed; at.After(now.lastServed[d.Name]) {
			now.lastServed[d.Name] = at
		}
		absence = cmp.Or(absence, a.absence(group, fleet))
	}
	for _, name := range slices.Sorted(maps.Keys(deployments)) {
		d := deployments[name]
		if reached[name] { // the components share their frontends
			d.Unconfirmed = ""
		}
		now.deployments = append(now.deployments, d)
	}
	return now, absence
}

// describe describes a deployment by one of its components.
func (a *announcer) describe(fleet *fleet, group string) api.DeploymentReport {
	s := a.groups[group]
	now := a.situation(fleet, group)
	var d api.DeploymentReport
	d.Name = api.DeploymentOf(group)
	d.Choice = string(now.choice)
	d.Role = string(s.role(now))
	d.StartedAsShadow = a.cfg.Shadow
	d.ServedBy = api.ServedByNone
	for _, e := range now.records {
		side := api.ServedByDynamo
		if e.ours() {
			side = api.ServedByKVCluster
		}
		d.ServedBy = servedByEither(d.ServedBy, side)
	}
	d.Fallback, d.FallbackFault = a.fallback(now)
	if cause := a.failure(now, s.shadow); cause != "" {
		d.Failure = cause + "; a shadow or a standby repairs nothing, so run kvcluster switch to a working indexer if that lasts"
	}
	if doubt := a.firstDoubt(now.records); doubt != "" {
		d.Unverified = doubt + ". If requests fail, run kvcluster switch to a working indexer"
	}
	d.Unconfirmed = a.unconfirmed(s)
	d.Dependent = slices.ContainsFunc(now.records, entry.ours) || d.Failure != "" && !s.shadow && s.conflict == ""
	return d
}

// unconfirmed says why the frontends may be unable to reach this query server, or returns "".
func (a *announcer) unconfirmed(s *groupState) string {
	switch {
	case s.state == registry.LockedOut:
		return fmt.Sprintf("the query server at %s has lost its queries to other indexers; open that address to the frontends and "+
			"the other query servers, and restart it or wait up to %.0f minutes", a.cfg.Address, retryEvery.Minutes())
	case s.announced && s.reach == registry.Unconfirmed:
		return fmt.Sprintf("the query server at %s has served no frontend yet; send a request, and if that fails, "+
			"open that address to the frontends or run kvcluster switch --to dynamo", a.cfg.Address)
	}
	return ""
}

func servedByEither(a, b string) string {
	switch {
	case a == b || b == api.ServedByNone:
		return a
	case a == api.ServedByNone:
		return b
	}
	return api.ServedByBoth
}

// combine describes a deployment by two of its components.
func combine(a, b api.DeploymentReport) api.DeploymentReport {
	a.Role = string(first(roles, role(a.Role), role(b.Role)))
	a.ServedBy = servedByEither(a.ServedBy, b.ServedBy)
	a.Fallback = first([]string{api.FallbackBroken, api.FallbackUnverified, api.FallbackNone, api.FallbackAlive}, a.Fallback, b.Fallback)
	a.FallbackFault = cmp.Or(a.FallbackFault, b.FallbackFault)
	a.Failure = cmp.Or(a.Failure, b.Failure)
	a.Unverified = cmp.Or(a.Unverified, b.Unverified)
	a.Unconfirmed = cmp.Or(a.Unconfirmed, b.Unconfirmed)
	a.Dependent = a.Dependent || b.Dependent
	return a
}

// failure says why some of a group's queries fail, or returns "". A shadow pages for nothing that its own network can cause.
func (a *announcer) failure(now situation, shadow bool) string {
	if len(now.records) == 0 && now.conflict == "" {
		return "no indexer is announced"
	}
	for _, e := range now.records {
		switch p := a.pinger.peers()[e.process()]; {
		case p.last == broken:
			return a.doubt(e)
		case now.isDead(e) && !shadow:
			return fmt.Sprintf("the indexer at %.80q has ended, and refuses connections", e.address())
		}
	}
	return ""
}

// doubt says why an indexer fails the tests of this query server, or returns "".
func (a *announcer) doubt(e entry) string {
	switch p := a.pinger.peers()[e.process()]; {
	case p.last == broken:
		return fmt.Sprintf("%v; restart it while no adapter is loaded", p.err)
	case !a.pinger.mayPing(e) && e.address() != a.pinger.address:
		return fmt.Sprintf("%s may not test the indexer at %.80q; add it to --allow-frontends", a.cfg.Name, e.address())
	case p.silent():
		return fmt.Sprintf("the indexer at %.80q does not respond to %s (%v); if it runs, open its port to that query server, and --response-port to it", e.address(), a.cfg.Name, p.err)
	}
	return ""
}

func (a *announcer) firstDoubt(records []entry) (text string) {
	for _, e := range records {
		text = cmp.Or(text, a.doubt(e))
	}
	return text
}

// fallback describes the best indexer of Dynamo that could take a query server's records.
func (a *announcer) fallback(now situation) (state, fault string) {
	if !slices.ContainsFunc(now.records, entry.ours) {
		return api.FallbackNone, ""
	}
	state = api.FallbackNone
	for _, e := range filter(now.all(), entry.theirs) {
		switch p := a.pinger.peers()[e.process()]; {
		case p.health() == healthy:
			return api.FallbackAlive, ""
		case !now.hasFallback(e) || now.isDead(e):
		case p.last == broken, p.lost():
			state = api.FallbackBroken
			fault = a.doubt(e)
		case a.doubt(e) != "":
			state = api.FallbackUnverified
			fault = a.doubt(e)
		}
	}
	return state, fault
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
	a.setStatus(now)
}

func (a *announcer) publishStop() {
	now, _ := a.assess(a.fleet.Load())
	now.role = waiting
	now.unready = "stopping"
	a.setStatus(now)
}

func (a *announcer) setStatus(now status) {
	if last := a.status.Swap(&now); !slices.Equal(last.deployments, now.deployments) {
		a.assessed.raise()
	}
}

// absence says why this query server gets no queries for a group. It returns "" if it does, or is a working shadow.
func (a *announcer) absence(group string, fleet *fleet) string {
	s := a.groups[group]
	why := "its record has not appeared"
	switch r := s.role(a.situation(fleet, group)); {
	case r == serving, r == shadow:
		return ""
	case r == standby:
		why = "it was switched to Dynamo's indexer; stop kvcluster dynamo, or run kvcluster switch --to kvcluster"
	case s.conflict != "":
		why = s.conflict + ", and then restart kvcluster dynamo; or exclude that namespace with DYN_NAMESPACE"
	case !s.loaded:
		why = fmt.Sprintf("the caches of %d of %d ranks are loaded; if that lasts, see kvcluster workers", (*a.loads.Load())[group].active, fleet.groups[group].ranks)
	case s.state == registry.LockedOut:
		why = a.unconfirmed(s)
	case s.shadow:
		why = "this is a shadow, and Dynamo's indexer is not announced; start it, or run kvcluster switch --to kvcluster"
	}
	return fmt.Sprintf("not announced for %.80q: %s", group, why)
}
