package api

import (
	"fmt"
	"slices"
	"strings"
)

// The values of Listener.Type for the engines of a fleet that separates prefill from decode.
// Discovery takes them from pod labels.
const (
	RolePrefill = "prefill"
	RoleDecode  = "decode"
)

// DisaggregationAdvice tells the operator of such a fleet what to do.
const DisaggregationAdvice = "kvcluster's proxy and picker do not pair prefill with decode engines; use llm-d's picker with kvcluster's plugin (docs/llm-d.md)"

// UnindexedGroup returns the routing group of the stand-ins for a group. A stand-in is a worker
// without events for an engine that the index cannot take. The routers of the group serve it
// without scores, and no other client of the group sees it.
func UnindexedGroup(group string) string { return group + "/unindexed" }

// UnindexedEndpoint begins the endpoint of a stand-in. Nothing publishes there.
const UnindexedEndpoint = "inproc://unindexed/"

// IsStandIn reports whether w stands in for an engine that the index cannot take.
func (w *Worker) IsStandIn() bool {
	return strings.HasPrefix(w.Listeners["0"].Endpoint, UnindexedEndpoint)
}

// Role returns RolePrefill, RoleDecode or "".
func (w *Worker) Role() string {
	for _, l := range w.Listeners {
		if l.Type == RolePrefill || l.Type == RoleDecode {
			return l.Type
		}
	}
	return ""
}

func (e *RoutedEngine) outForRole() bool { return e.Out == OutPrefillOnly || e.Out == OutDecodeOnly }

// routesTo reports whether a reporting router serves the worker's routing group. s may be nil.
func (s *RoutingSummary) routesTo(w *Worker) bool {
	return s != nil && slices.ContainsFunc(s.Routers, func(r Router) bool {
		return !r.Vanished && (w.Group == r.Group || w.Group == UnindexedGroup(r.Group))
	})
}

// fleets adds the problems of workers that are served, but not as their fleet intends. Decode
// labels alone are none: llm-d also gives them to engines that serve whole requests.
func (d *diagnosis) fleets(workers []Worker, s *RoutingSummary) {
	var standIns []string
	why := "the log of kvcluster discover says why" // before protocol 15
	roles := map[string]int{}
	for i := range workers {
		w := &workers[i]
		if w.IsStandIn() {
			standIns = append(standIns, string(w.Instance))
			if reason := w.Listeners["0"].UnindexedReason; reason != "" && len(standIns) == 1 {
				why = fmt.Sprintf("%s: %s (see kvcluster workers)", w.Instance, reason)
			}
		}
		if role := w.Role(); role != "" && !w.Draining && s.routesTo(w) {
			roles[role]++
		}
	}
	if n := len(standIns); n > 0 {
		d.add("unindexed", Warning, "%s without cache scores: %s; %s", count(n, "engine"), firstOf(standIns, n), why)
	}
	if roles[RolePrefill] > 0 && !slices.ContainsFunc(*d, func(p Problem) bool { return p.Kind == "disaggregated" }) {
		d.add("disaggregated", Warning, "%s and %s get whole requests, and transfer no KV: %s",
			count(roles[RolePrefill], "prefill worker"), count(roles[RoleDecode], "decode worker"), DisaggregationAdvice)
	}
}
