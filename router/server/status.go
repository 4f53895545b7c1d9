package server

import (
	"net/http"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
)

// NodeStatus is a snapshot of a node for /status and /metrics.
type NodeStatus struct {
	// The node sets Node, Version, CannotLose, RefusedWorkers, WorkerGate.Min, Index.Translators, Process and Cluster,
	// without rounding. The Router supplies the rest.
	api.Status
	// Stats, Events and Lag have more than the JSON shows.
	Stats  indexer.Stats
	Events EventCounts
	Lag    indexer.Histogram // from a batch's engine timestamp until it is applied
	MapAge time.Duration     // Cluster.MapAgeMs, unrounded
}

// EventCounts counts engine events since the node started.
type EventCounts struct {
	// Applied counts events by type and result.
	Applied map[EventResult]uint64
	// DuplicateStores counts stores that changed nothing.
	DuplicateStores uint64
	// UnknownRemoves counts removed hashes that were not held, in the device tier and
	// in the tiers below it.
	UnknownRemoves, UnknownLowerRemoves uint64
	// CapacityExhausted counts stores that found no slot.
	CapacityExhausted uint64
}

// EventResult holds the metric labels of an event's type and result.
type EventResult struct {
	Type   string // "stored", "removed", "cleared"
	Status string // "ok", "parent_block_not_found", "block_not_found", "invalid_block", ...
}

// health serves GET /health. It shows only that the process responds.
func (c *call) health() error {
	c.empty(http.StatusOK)
	return nil
}

// ready serves GET /ready.
func (c *call) ready() error {
	state, err := c.checkReady()
	if err != nil {
		return err
	}
	if !state.Ready {
		return c.respond(http.StatusServiceUnavailable, state)
	}
	return c.respond(http.StatusOK, state)
}

// status serves GET /status, a summary of the node. /workers has the details of each rank.
func (c *call) status() error {
	withActivity, err := queryBool(c.r.URL.Query(), "activity")
	if err != nil {
		return err
	}
	r := c.router
	survey, err := r.summaries.survey(c.r.Context(), r)
	if err != nil {
		return err
	}
	workers := survey.workers()
	node := r.cluster.Status()
	out := node.Status
	out.Readiness = r.cluster.Ready()
	out.TLS = r.cfg.Access.TLS != nil
	out.UptimeSeconds = uint64(time.Since(r.started) / time.Second)
	out.WorkerGate.Workers = len(workers)
	out.Models = len(r.cluster.View().Groups())
	out.Index = describeIndex(&node)
	out.Backlogs = r.describeBacklogs()
	out.Matches = r.matches.Sum()
	out.Misses = r.collapsedModels()
	out.Routing = r.describeRouting()
	out.Queries = r.metrics.Latency("/query", "/query_by_hash")
	out.Features = append([]string{api.FeatureNoFullReports, api.FeatureDynamo, api.FeaturePools, api.FeaturePoolStandbys, api.FeatureModelPath}, out.Features...)
	out.Deployments = r.describeDeployments()
	out.QueryServersMissing = slices.ContainsFunc(out.Deployments, api.Deployment.Abandoned)
	if withActivity {
		out.Activity = r.activity.Samples()
	}
	countStreams(&out, workers)
	members := r.describeMembers()
	if out.Cluster != nil {
		out.Cluster = r.describeCluster(*out.Cluster, members)
	}
	out.Problems = api.Diagnose(&out, members, workers)
	return c.respond(http.StatusOK, out)
}

func describeIndex(node *NodeStatus) api.Index {
	x := &node.Stats
	out := api.Index{
		Held:        blocksByTier(x.Held),
		Distinct:    x.Distinct,
		Chains:      x.Chains,
		Frames:      x.Frames,
		Faults:      x.Faults,
		Bytes:       countsOrEmpty(x.Bytes),
		Reserved:    x.Reserved,
		Translators: node.Index.Translators,
		Limbo:       x.Limbo,
		Lanes:       []api.Lane{},
	}
	for _, l := range x.Lanes {
		out.Lanes = append(out.Lanes, api.Lane{Queued: l.Queued, Busy: uint64(l.Busy.Milliseconds()), Frames: l.Frames})
	}
	return out
}

// describeCluster rounds the node's figures, and adds those that a scrape does not need.
func (r *Router) describeCluster(c api.Cluster, members []api.Member) *api.Cluster {
	c.Balance = fourDigits(c.Balance)
	c.OwnersPerQuery = fourDigits(c.OwnersPerQuery)
	c.EventBalance = fourDigits(api.EventBalance(members))
	c.CutLinks = r.cluster.CutLinks()
	if reason, cause := r.isolation(); reason == ReasonIsolated {
		c.Isolated = cause
	}
	return &c
}

// countStreams fills in the counts of ranks. Every stream state is present, even at zero.
func countStreams(out *api.Status, workers []api.Worker) {
	out.Listeners = map[string]int{}
	for _, state := range streamStates {
		out.Listeners[string(state)] = 0
	}
	for _, w := range workers {
		for _, l := range w.Listeners {
			out.Listeners[l.Status]++
			if l.Degraded != "" {
				out.Degraded++
			}
			if len(l.Warnings) > 0 {
				out.Warned++
			}
		}
	}
}

// describeBacklogs returns the backlogs for /status.
func (r *Router) describeBacklogs() (out []api.Backlog) {
	for _, b := range r.cluster.AppendBacklogs(nil) {
		out = append(out, b.Backlog)
	}
	return out
}
