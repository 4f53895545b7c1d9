package api

import (
	"cmp"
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

// RefusedGroup is the routing group of the stand-ins that only say why discovery cannot use a pod.
// They have no serving URL, and no router reads them.
const RefusedGroup = "/refused"

// UnindexedEndpoint begins the endpoint of a stand-in. Nothing publishes there.
const UnindexedEndpoint = "inproc://unindexed/"

// StandInSuffix follows the ID of a worker in that of its stand-in, so that both can exist for a moment.
const StandInSuffix = ":unindexed"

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
	var unindexed, refused explained
	roles := map[string]int{}
	for i := range workers {
		w := &workers[i]
		if w.IsStandIn() && w.Group == RefusedGroup {
			refused.add(string(w.Instance), w.Listeners["0"].UnindexedReason)
		} else if w.IsStandIn() {
			unindexed.add(string(w.Instance), w.Listeners["0"].UnindexedReason)
		}
		if role := w.Role(); role != "" && !w.Draining && s.routesTo(w) {
			roles[role]++
		}
	}
	if s != nil {
		for _, e := range s.Unindexed {
			unindexed.add(e.Instance, e.UnindexedReason)
		}
		unindexed.total += s.RanksUnindexed - len(s.Unindexed)
	}
	if unindexed.total > 0 {
		d.add("unindexed", Warning, "%s without cache scores: %v", count(unindexed.total, "engine"), unindexed)
	}
	if refused.total > 0 {
		d.add("pod_refused", Warning, "discovery cannot use %s: %v", count(refused.total, "pod"), refused)
	}
	if roles[RolePrefill] > 0 && !slices.ContainsFunc(*d, func(p Problem) bool { return p.Kind == "disaggregated" }) {
		d.add("disaggregated", Warning, "%s and %s get whole requests, and transfer no KV: %s",
			count(roles[RolePrefill], "prefill worker"), count(roles[RoleDecode], "decode worker"), DisaggregationAdvice)
	}
}

// explained lists engines with one kind of problem, and the first known reason.
type explained struct {
	total  int
	names  []string
	reason string
}

func (e *explained) add(name, reason string) {
	e.total++
	e.names = append(e.names, name)
	if e.reason == "" && reason != "" {
		e.reason = fmt.Sprintf("%s: %s (see kvcluster workers)", name, reason)
	}
}

func (e explained) String() string {
	if e.total == 1 && e.reason != "" {
		return e.reason
	}
	return firstOf(e.names, e.total) + "; " + cmp.Or(e.reason, "the log of kvcluster discover says why")
}
