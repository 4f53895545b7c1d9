package routing

import (
	"cmp"
	"net/http"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/fleet"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

// StaticEngine is an engine that the router was given by URL. It receives requests even if the index does not list
// it, or cannot read its events.
type StaticEngine struct {
	ID      api.ID
	URL     string
	Model   string // "" until the engine has loaded
	Pending bool   // the first request for the engine's settings has not ended
	Fault   string // why the engine cannot be used or, once Model is set, why it has no scores
}

// StaticEngines follows a fixed set of engines. It is safe for concurrent use.
type StaticEngines interface {
	// Engines returns an immutable list. An engine has a Model only after an attempt to register it, or while the
	// index is silent.
	Engines() []StaticEngine
	// Changed receives a value after the list or its registrations have changed.
	Changed() <-chan struct{}
	// Recheck reports that the engine at a URL may have restarted. It does not block.
	Recheck(url string)
	// Dropped reports whether a worker is registered only because an earlier run of this router was given its URL.
	Dropped(api.Worker) bool
}

// Drains has the drained engines of a routing group, by serving URL. A router that restarts serves its static engines
// before the index responds, and would otherwise use an engine that an operator was told is safe to stop.
type Drains map[string]api.DrainPeriod

func drainsOf(workers []api.Worker, group string) Drains {
	drains := Drains{}
	for _, w := range workers {
		if w.Draining && w.Group == group {
			for _, l := range w.Listeners {
				drains[l.ServingURL] = w.DrainPeriod
			}
		}
	}
	return drains
}

var errEnginesDown = request.NewError(http.StatusServiceUnavailable, "no_workers",
	"no engine is ready: they are still loading or unreachable; retry later, or see the router's log")

// reportStatic adds the static engines that are not in the fleet yet to a report, so that an operator sees a wrong
// URL. For the other static engines without scores, it adds the reason.
func (c *Core) reportStatic(report *api.RouterReport) {
	if c.cfg.Static == nil {
		return
	}
	faults := map[string]string{}
	for _, s := range c.cfg.Static.Engines() {
		faults[string(s.ID)] = s.Fault
		if s.Model == "" {
			report.Ranks++
			report.RanksOut++
			report.Engines = append(report.Engines, api.EngineReport{
				Instance:  string(s.ID),
				Out:       api.OutLoading,
				OutDetail: clip(cmp.Or(s.Fault, "if it has loaded, check its URL and the router's log")),
			})
		}
	}
	for i, row := range report.Engines {
		if row.Unindexed {
			report.Engines[i].UnindexedReason = clipTo(faults[row.Instance], api.MaxReportReason)
		}
	}
}

// withStatic merges the static engines into the index's workers, which it does not modify. drains applies to the
// engines that are not among the workers.
func withStatic(workers []api.Worker, static []StaticEngine, group string, drains Drains) (merged []api.Worker) {
	if len(static) == 0 {
		return workers
	}
	byURL := map[string]StaticEngine{}
	ids := map[api.ID]bool{}
	listed := map[string]bool{}
	for _, s := range static {
		byURL[s.URL] = s
		ids[s.ID] = true
	}
	for _, w := range workers {
		var s StaticEngine
		recordedName := ""
		for _, l := range w.Listeners {
			if match, ok := byURL[l.ServingURL]; ok {
				s = match
				recordedName = engineapi.RecordedName(l.Maintainers)
			}
		}
		switch {
		case w.Group != group:
		case s.ID == "" && !ids[w.Instance]:
			merged = append(merged, w)
		case s.Model == "" || ids[w.Instance] && !engineapi.Serves([]string{s.Model}, w.Model, recordedName): // the registration predates the engine's restart
		default:
			merged = append(merged, w)
			listed[s.URL] = true
		}
	}
	for _, s := range static {
		if s.Model != "" && !listed[s.URL] {
			rank := api.Listener{Status: fleet.StatusUnindexed, Registration: api.Registration{ServingURL: s.URL}}
			period, draining := drains[s.URL]
			merged = append(merged, api.Worker{
				Instance:    s.ID,
				Model:       s.Model,
				Group:       group,
				Listeners:   map[string]api.Listener{"0": rank},
				Draining:    draining,
				DrainPeriod: period,
			})
		}
	}
	return merged
}
