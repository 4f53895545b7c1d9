package api

import (
	"cmp"
	"fmt"
	"slices"
)

// A router's errors are a problem from minErrors in the window, and from these shares of its
// requests. A few 4xx responses are the clients' own fault.
const (
	minErrors     = 3
	failedShare   = 0.05
	rejectedShare = 0.9
	unscoredShare = 0.1
)

// clients adds one problem of each kind for all the routers that have it.
func (d *diagnosis) clients(s *RoutingSummary) {
	var failing, rejecting, unscored, models []string
	var first Clients
	remedy := "the query server's log has the cause"
	for _, r := range s.Routers {
		c := r.Clients
		describe := func(n uint64) string { return fmt.Sprintf("%d of %d at %s", n, c.Requests, r.Name) }
		if c.Failed >= minErrors && float64(c.Failed) >= failedShare*float64(c.Requests) {
			failing = append(failing, describe(c.Failed))
			first.LastFailure = cmp.Or(first.LastFailure, c.LastFailure)
		}
		if c.Rejected >= minErrors && float64(c.Rejected) >= rejectedShare*float64(c.Requests) {
			rejecting = append(rejecting, describe(c.Rejected))
			first.LastRejection = cmp.Or(first.LastRejection, c.LastRejection)
		}
		if c.Unscored >= minErrors && float64(c.Unscored) >= unscoredShare*float64(c.Routed) {
			unscored = append(unscored, fmt.Sprintf("%d of %d at %s", c.Unscored, c.Routed, r.Name))
			if r.Kind != KindDynamo {
				remedy = "the router's log says whether to raise --index-timeout or --tokenize-timeout, or to set --tokenizer-url"
			}
		}
		first.RouteWithoutScores = cmp.Or(first.RouteWithoutScores, c.RouteWithoutScores)
		if !r.Vanished {
			first.DynamoFault = cmp.Or(first.DynamoFault, c.DynamoFault)
		}
		first.HistoryRewritten = cmp.Or(first.HistoryRewritten, c.HistoryRewritten)
		if c.ModelsWithoutWorkers != "" && !slices.Contains(models, c.ModelsWithoutWorkers) {
			models = append(models, c.ModelsWithoutWorkers)
		}
	}
	if n := len(failing); n > 0 {
		d.add("requests_failing", Critical, "requests failed in the last %d s: %s, last with %s; see kvcluster workers and the router's log",
			s.WindowSeconds, firstOf(failing, n), first.LastFailure)
	}
	if n := len(rejecting); n > 0 {
		d.add("requests_rejected", Warning, "requests were rejected in the last %d s: %s, last with %s; check the clients' model names and keys, and the engines' logs",
			s.WindowSeconds, firstOf(rejecting, n), first.LastRejection)
	}
	if n := len(unscored); n > 0 {
		d.add("requests_unscored", Warning, "requests had no cache scores in the last %d s: %s; %s", s.WindowSeconds, firstOf(unscored, n), remedy)
	}
	if route := first.RouteWithoutScores; route != "" {
		d.add("route_without_scores", Warning, "requests to %s have no cache scores, because an engine refuses to tokenize them; start vLLM with --enable-scale-out",
			route)
	}
	if first.DynamoFault != "" {
		d.add("dynamo", Warning, "%s", first.DynamoFault)
	}
	if where := first.HistoryRewritten; where != "" {
		d.add("history_rewritten", Warning, "the chat template rewrites earlier turns for %s, so engines compute them again; "+
			"set the template's option that keeps reasoning, or use a template that only appends (see Conversations in docs/proxy.md)", where)
	}
	d.unannouncedHits(s)
	if n := len(models); n > 0 {
		d.add("model_without_workers", Warning, "no worker serves %s: its requests receive 503; start one, or undo a drain", firstOf(models, n))
	}
}

// HidesHits reports whether hits that the index lacked are more than requests explain that overtake their engine's
// events. share is their part of the prompt tokens.
func HidesHits(hits uint64, share float64) bool { return hits >= minErrors && share >= 0.1 }

func (d *diagnosis) unannouncedHits(s *RoutingSummary) {
	var routers []string
	for _, r := range s.Routers {
		share := float64(r.Clients.UnannouncedTokens) / float64(max(r.ReportedPromptTokens, 1))
		if HidesHits(r.Clients.UnannouncedHits, share) {
			routers = append(routers, fmt.Sprintf("%.0f%% of the prompt tokens at %s", 100*min(share, 1), r.Name))
		}
	}
	if n := len(routers); n > 0 {
		d.add("unannounced_hits", Warning, "engines hit more than they announce: %s; unless kvcluster workers shows lost events, "+
			"a host or disk tier probably publishes no KV events; for LMCache, set enable_kv_events: true (see docs/runbook.md)", firstOf(routers, n))
	}
}
