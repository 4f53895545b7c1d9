package reports

import (
	"bytes"
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

const (
	// silentAfter is how long a query server's last report describes its deployments.
	silentAfter = 3 * api.ReportInterval
	// confirmEvery is how often an unchanged dependency gets a new time. Each time costs a write to the disk.
	confirmEvery = time.Minute

	// dependenciesPrefix begins encoded dependencies, and has the number of its format. No valid report begins with it, so
	// clients cannot send one.
	dependenciesPrefix = "deployments 1 "

	abandonment = "all its query servers have stopped; start kvcluster dynamo. " +
		"If Dynamo's indexer serves it again, run a query server with --shadow once, or unregister its workers"
)

// dependency records whether a deployment's requests need a query server.
type dependency struct {
	Dependent bool  `json:"dependent"`
	At        int64 `json:"at"` // in Unix milliseconds
}

// dependencies maps each deployment to its dependency. The map outlives the routers and the node, because an outage does.
type dependencies map[string]dependency

// note records a report. The time always advances with a change, whatever the clocks of the other nodes.
func (l dependencies) note(name string, dependent bool, now time.Time) {
	last, known := l[name]
	if !known || last.Dependent != dependent || now.Sub(time.UnixMilli(last.At)) >= confirmEvery {
		l.set(name, dependency{dependent, max(now.UnixMilli(), last.At+1)})
	}
}

// set stores an entry. If the map is full, set drops the oldest entry.
func (l dependencies) set(name string, d dependency) {
	l[name] = d
	if len(l) > api.MaxReportDeployments {
		delete(l, slices.MinFunc(slices.Collect(maps.Keys(l)), func(a, b string) int { return cmp.Compare(l[a].At, l[b].At) }))
	}
}

// Dependencies returns what the table must not forget about deployments, or nil. MergeDependencies reads it.
func (t *Table) Dependencies() []byte {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.dependencies) == 0 {
		return nil
	}
	body, _ := json.Marshal(t.dependencies) // has only strings, integers and booleans
	return append([]byte(dependenciesPrefix), body...)
}

// MergeDependencies adopts the newer dependencies from another node or an earlier run. It reports whether body has their format.
func (t *Table) MergeDependencies(body []byte) bool {
	var other dependencies
	body, ok := bytes.CutPrefix(body, []byte(dependenciesPrefix))
	if !ok || json.Unmarshal(body, &other) != nil {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for name, d := range other {
		if d.At > t.dependencies[name].At {
			t.dependencies.set(name, d)
		}
	}
	return true
}

func bytesOfDeployments(deployments []api.DeploymentReport) (n int) {
	for _, d := range deployments {
		n += deploymentBytes + len(d.Name) + len(d.Choice) + len(d.ServedBy) + len(d.Fallback) + len(d.Role)
		n += len(d.FallbackFault) + len(d.Failure) + len(d.Unverified) + len(d.Unconfirmed)
	}
	return n
}

func (t *Table) addDeployments(r *router, deployments []api.DeploymentReport) {
	r.deployments = deployments
	r.rowBytes += bytesOfDeployments(deployments)
	t.bytes += bytesOfDeployments(deployments)
}

// Deployments describes the deployments that query servers report, and those that they have reported earlier and
// that still have live workers. It calls withWorkers only if there are such.
func (t *Table) Deployments(withWorkers func() map[string]bool) (all []api.Deployment) {
	reported, silent := t.deployments(t.cutOff())
	all = slices.Collect(maps.Values(reported))
	if len(silent) > 0 {
		live := withWorkers()
		all = append(all, slices.DeleteFunc(silent, func(d api.Deployment) bool { return !live[d.Name] })...)
	}
	slices.SortFunc(all, func(a, b api.Deployment) int { return cmp.Compare(a.Name, b.Name) })
	return all
}

func (t *Table) deployments(cutOff bool) (reported map[string]api.Deployment, silent []api.Deployment) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.advance()
	// Silence proves nothing while reports may have been missed.
	recentlyMissed := t.timer != nil && t.now.Sub(t.missedAt) < silentAfter
	unsure := cutOff || recentlyMissed || t.now.Sub(t.created) < silentAfter
	reported = map[string]api.Deployment{}
	for _, r := range t.sortedRouters() {
		if t.now.Sub(r.reportedAt) >= silentAfter {
			continue
		}
		for _, d := range r.deployments {
			reported[d.Name] = withServer(reported[d.Name], r.name, d)
		}
	}
	for name, dependency := range t.dependencies {
		if _, ok := reported[name]; ok {
			continue
		}
		d := api.Deployment{QueryServers: []api.QueryServer{}}
		d.Name = name
		d.ServedBy = api.ServedByUnknown
		if dependency.Dependent && !unsure {
			d.ServedBy = api.ServedByNone
			d.Failure = abandonment
		}
		silent = append(silent, d)
	}
	return reported, silent
}

// withServer adds one query server's report. All read the same discovery, so the most severe view counts.
func withServer(d api.Deployment, name string, report api.DeploymentReport) api.Deployment {
	unconfirmed := cmp.Or(d.Unconfirmed, report.Unconfirmed) // each tells only about itself
	if d.Name == "" || severityOfState(report.DeploymentState) > severityOfState(d.DeploymentState) {
		d.DeploymentState = report.DeploymentState
	}
	d.Unconfirmed = unconfirmed
	d.QueryServers = append(d.QueryServers, api.QueryServer{Name: name, DeploymentRole: report.DeploymentRole})
	return d
}

func severityOfState(s api.DeploymentState) int {
	switch {
	case s.Failure != "":
		return 4
	case s.Fallback == api.FallbackBroken:
		return 3
	case s.Unverified != "" || s.Fallback == api.FallbackUnverified:
		return 2
	case s.ServedBy != api.ServedByUnknown:
		return 1
	}
	return 0
}
