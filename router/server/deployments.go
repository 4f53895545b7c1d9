package server

import (
	"slices"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// DeploymentLedger returns which of Dynamo's deployments depend on query servers, or nil. A node stores it and sends it
// to the others, so that an outage is still reported after a restart. AcceptReport reads it.
func (r *Router) DeploymentLedger() []byte { return r.reports.Ledger() }

func (r *Router) describeDeployments() []api.Deployment {
	return r.reports.Deployments(r.deploymentsWithWorkers)
}

// deploymentsWithWorkers returns those that have a live rank.
func (r *Router) deploymentsWithWorkers() map[string]bool {
	alive := func(rank catalog.Rank) bool { return rank.DynamoPublisher != 0 && rank.Condition != catalog.Dead }
	groups := map[string]bool{}
	for _, w := range r.cluster.View().Workers() {
		if slices.ContainsFunc(w.Ranks, alive) {
			groups[w.Group.Key.RoutingGroup] = true
		}
	}
	deployments := map[string]bool{}
	for group := range groups {
		deployments[api.DeploymentOf(group)] = true
	}
	return deployments
}
