package server

import (
	"fmt"
	"net/http"
	"slices"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/reports"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// AcceptReport applies a body of POST /routing/report that another node has relayed, or that node's own figures.
func (r *Router) AcceptReport(body []byte) error {
	if r.receiveMatches(body) || r.reports.MergeDependencies(body) {
		return nil
	}
	_, err := r.acceptReport(body)
	return err
}

func (r *Router) acceptReport(body []byte) (final bool, err error) {
	report, err := reports.Parse(body)
	if err != nil {
		return false, &apiError{status: http.StatusBadRequest, text: "invalid report: " + err.Error()}
	}
	if err := r.reports.Accept(report); err != nil {
		return false, &apiError{status: http.StatusTooManyRequests, text: "cannot store the report: " + err.Error()}
	}
	return report.Final, nil
}

// report serves POST /routing/report.
func (c *call) report() error {
	if bodyFormat(c.r.Header.Get("Content-Type")) != formatJSON {
		return errNotJSON
	}
	if err := c.readBody(); err != nil {
		return err
	}
	final, err := c.router.acceptReport(c.body.raw)
	if err != nil {
		return err
	}
	c.router.cluster.RelayReport(c.body.raw, final)
	return c.ok(http.StatusOK)
}

// routing serves GET /routing.
func (c *call) routing() error {
	engines := c.r.URL.Query().Get("engines")
	if engines != "" && engines != "out" {
		return &apiError{status: http.StatusBadRequest, text: fmt.Sprintf("invalid engines %.80q: expected out, or no value", engines)}
	}
	return c.respond(http.StatusOK, c.router.reports.Routing(engines == "out"))
}

// describeRouting returns nil without routers.
func (r *Router) describeRouting() *api.RoutingSummary {
	if s := r.reports.Summary(); len(s.Routers) > 0 {
		return &s
	}
	return nil
}

// DeploymentDependencies returns which of Dynamo's deployments depend on query servers, or nil. A node stores it and sends it
// to the others, so that an outage is still reported after a restart. AcceptReport reads it.
func (r *Router) DeploymentDependencies() []byte { return r.reports.Dependencies() }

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
