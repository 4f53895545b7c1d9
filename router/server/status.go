package server

import (
	"net/http"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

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

func readiness(ready bool, w Wait) api.Readiness {
	if ready {
		return api.Readiness{Ready: true}
	}
	return api.Readiness{Reason: w.Reason, WaitingFor: w.For, Unreachable: w.Unreachable}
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
	out := api.Status{
		Readiness:     readiness(r.cluster.Ready()),
		Node:          node.Node,
		Version:       node.Version,
		CannotLose:    node.CannotLose,
		UptimeSeconds: uint64(time.Since(r.started) / time.Second),
		WorkerGate:    api.WorkerGate{Min: max(0, node.MinWorkers), Workers: len(workers)},
		Models:        len(r.cluster.View().Groups()),
		Index:         describeIndex(&node),
		Process:       describeProcess(&node),
		Cluster:       describeCluster(&node.Cluster),
		Backlogs:      r.describeBacklogs(),
		Matches:       r.matches.Sum(),
		Routing:       r.describeRouting(),
		Queries:       r.metrics.Latency("/query", "/query_by_hash"),
	}
	out.Features = []string{api.FeatureNoFullReports, api.FeatureDynamo, api.FeaturePools}
	if out.Cluster == nil || out.Cluster.Protocol >= 15 {
		out.Features = append(out.Features, api.FeaturePoolStandbys, api.FeatureModelPath)
	}
	out.RefusedWorkers = node.RefusedWorkers
	out.OpenAccess = r.cfg.Access.Closure.describe(c.r.Context())
	out.Deployments = r.describeDeployments()
	out.QueryServersMissing = slices.ContainsFunc(out.Deployments, api.Deployment.Abandoned)
	if withActivity {
		out.Activity = r.activity.Samples()
	}
	r.describeConnectivity(out.Cluster)
	countStreams(&out, workers)
	members := r.describeMembers()
	if out.Cluster != nil {
		out.Cluster.EventBalance = fourDigits(api.EventBalance(members))
	}
	out.Problems = api.Diagnose(&out, members, workers)
	return c.respond(http.StatusOK, out)
}

func describeIndex(node *NodeStatus) api.Index {
	x := &node.Index
	out := api.Index{
		Held:        blocksByTier(x.Held),
		Distinct:    x.Distinct,
		Chains:      x.Chains,
		Frames:      x.Frames,
		Faults:      x.Faults,
		Bytes:       countsOrEmpty(x.Bytes),
		Reserved:    x.Reserved,
		Translators: node.Translators,
		Limbo:       x.Limbo,
		Lanes:       []api.Lane{},
	}
	for _, l := range x.Lanes {
		out.Lanes = append(out.Lanes, api.Lane{Queued: l.Queued, Busy: uint64(l.Busy.Milliseconds()), Frames: l.Frames})
	}
	return out
}

func describeProcess(node *NodeStatus) *api.Process {
	out := &api.Process{Resident: node.Resident, MemoryLimit: node.MemoryLimit, Placement: node.Placement}
	current := threads()
	out.CPUs = max(node.CPUs, current)
	if current < out.CPUs {
		out.ThreadLimit = current
	}
	for _, l := range node.Index.Lanes {
		if l.CPU >= 0 {
			out.PinnedCPUs = append(out.PinnedCPUs, l.CPU)
		}
	}
	return out
}

// describeCluster returns nil for a standalone node.
func describeCluster(s *ClusterStatus) *api.Cluster {
	if s.ID == "" {
		return nil
	}
	out := &api.Cluster{
		ID:             s.ID,
		Leader:         s.Leader,
		MapIndex:       s.MapIndex,
		LeaseHeld:      s.LeaseHeld,
		MapAgeMs:       uint64(s.MapAge.Milliseconds()),
		Members:        s.Members,
		Alive:          s.Alive,
		Replicas:       s.Replicas,
		Protocol:       s.Protocol,
		Balance:        fourDigits(s.Balance),
		LogLag:         s.LogLag,
		Unready:        s.Unready,
		Unowned:        s.Unowned,
		Degraded:       s.DegradedSlots,
		Unreadable:     s.UnreadableSlots,
		Striped:        s.Striped,
		OwnersPerQuery: fourDigits(s.OwnersPerQuery),
		Changes:        s.Changes,
		Grace:          uint64(s.Grace.Seconds()),
		Strangers:      s.ForeignNodes,
		Stalled:        s.Stalled,
		Zones:          s.Zones,
		Machines:       s.Machines,
		Shortfalls:     s.Shortfalls,
	}
	if s.Disk.Known {
		out.Disk = &api.Disk{
			Free:            uint64(max(0, s.Disk.Free)),
			Low:             s.Disk.Low,
			Full:            s.Disk.Full,
			Stalled:         s.Disk.Stalled,
			DamagedSnapshot: s.Disk.DamagedSnapshot,
			SnapshotError:   s.Disk.SnapshotError,
		}
	}
	return out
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
