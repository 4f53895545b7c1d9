package api

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// maxNamed bounds the engines or routers in the text of a problem.
const maxNamed = 3

// routing adds one problem for each routing group with ranks out of service, those of their clients and
// queues, and one for all vanished routers.
func (d *diagnosis) routing(s *RoutingSummary) {
	if s == nil {
		return
	}
	for _, o := range s.Outages {
		d.outage(o)
	}
	d.clients(s)
	d.saturation(s.Saturated)
	var vanished []string
	for _, r := range s.Routers {
		if r.Vanished {
			vanished = append(vanished, fmt.Sprintf("%s %s (%v ago)", r.Kind, r.Name, time.Duration(r.AgeMs/1000)*time.Second))
		}
	}
	if n := len(vanished); n > 0 {
		d.add("router_vanished", Warning, "%s stopped reporting without a shutdown: %s; see its log", count(n, "router"), firstOf(vanished, n))
	}
}

func (d *diagnosis) outage(o Outage) {
	var engines []string
	for _, e := range o.Engines {
		why := e.Out
		if o.RanksOut == 1 && e.OutDetail != "" && !e.outForRole() {
			why += ": " + e.OutDetail
		}
		if e.OutAt < o.Routers {
			why += fmt.Sprintf("; at %d of %d routers", e.OutAt, o.Routers)
		}
		engines = append(engines, fmt.Sprintf("%.80s rank %d (%s)", e.Instance, e.Rank, why))
	}
	group := ""
	if o.Group != "default" {
		group = fmt.Sprintf(" in routing group %.80s", o.Group)
	}
	switch {
	case len(o.Engines) > 0 && o.Engines[0].outForRole() && o.AllOutAt > 0:
		d.add("disaggregated", Critical, "no engine serves whole requests%s: %s; %s", group, firstOf(engines, o.RanksOut), DisaggregationAdvice)
	case len(o.Engines) > 0 && o.Engines[0].outForRole():
		d.add("disaggregated", Warning, "%d of %s out of service%s: %s; %s",
			o.RanksOut, count(o.Ranks, "rank"), group, firstOf(engines, o.RanksOut), DisaggregationAdvice)
	case o.AllOutAt > 0:
		if o.AllOutAt < o.Routers {
			group += fmt.Sprintf(" at %d of %d routers", o.AllOutAt, o.Routers)
		}
		if o.Loading == o.RanksOut {
			d.add("all_engines_out", Warning, "waiting for the first engine to load%s: %s", group, firstOf(engines, o.RanksOut))
			return
		}
		d.add("all_engines_out", Critical, "no engine is in service%s: %s", group, firstOf(engines, o.RanksOut))
	default:
		d.add("engine_out", Warning, "%d of %s out of service%s: %s", o.RanksOut, count(o.Ranks, "rank"), group, firstOf(engines, o.RanksOut))
	}
}

// firstOf lists the first names of a total number.
func firstOf(names []string, total int) string {
	names = slices.Clone(names[:min(len(names), maxNamed)])
	if more := total - len(names); more > 0 {
		names = append(names, fmt.Sprintf("and %d more", more))
	}
	return strings.Join(names, ", ")
}

// namesAsDown reports whether an outage says that the engine of a rank does not respond.
func (s *RoutingSummary) namesAsDown(w *Worker, rank string) bool {
	return s != nil && slices.ContainsFunc(s.Outages, func(o Outage) bool {
		return o.Group == w.Group && slices.ContainsFunc(o.Engines, func(e RoutedEngine) bool {
			down := e.Out == OutUnreachable || e.Out == OutProbe || e.Out == OutLoading
			return down && e.Instance == string(w.Instance) && strconv.FormatUint(uint64(e.Rank), 10) == rank
		})
	})
}
