package api

import (
	"regexp"
	"strings"
)

// MaxReportDeployments limits RouterReport.Deployments.
const MaxReportDeployments = 1024

// The values of DeploymentState.ServedBy. The first two are also those of DeploymentState.Choice.
const (
	ServedByKVCluster = "kvcluster"
	ServedByDynamo    = "dynamo" // Dynamo's own indexer
	ServedByBoth      = "both"
	ServedByNone      = "none"
	ServedByUnknown   = "unknown" // no query server reports it
)

// The values of DeploymentState.Fallback.
const (
	FallbackAlive      = "alive"
	FallbackBroken     = "broken"     // DeploymentState.FallbackFault says why
	FallbackUnverified = "unverified" // it has never responded to a test query; FallbackFault says why
	FallbackNone       = "none"
)

// DeploymentState says which indexer serves a Dynamo deployment, and whether that works.
type DeploymentState struct {
	Name     string `json:"name"`             // its namespace
	Choice   string `json:"choice,omitempty"` // of the last switch
	ServedBy string `json:"served_by"`
	// Fallback describes the indexer of Dynamo that gets the queries once the query servers have stopped.
	Fallback      string `json:"fallback,omitempty"`
	FallbackFault string `json:"fallback_fault,omitempty"`
	// Failure says why some or all of its requests fail, with the remedy.
	Failure string `json:"failure,omitempty"`
	// Unverified names an indexer that gets queries and that a query server cannot test, with the remedy.
	Unverified string `json:"unverified,omitempty"`
	// Unconfirmed names a query server that has served no frontend since it was announced, or is locked out, with the remedy.
	Unconfirmed string `json:"unconfirmed,omitempty"`
}

// DeploymentRole is the part of one query server in a deployment.
type DeploymentRole struct {
	Role            string `json:"role,omitempty"` // serving, standby, shadow or waiting
	StartedAsShadow bool   `json:"started_as_shadow,omitempty"`
	// LastServedAgeMs is the time since it last served one of the deployment's frontends, as of its latest report.
	// It is nil if it has served none.
	LastServedAgeMs *uint64 `json:"last_served_age_ms,omitempty"`
}

// DeploymentReport is one deployment in the RouterReport of a query server.
type DeploymentReport struct {
	DeploymentState
	DeploymentRole
	// Dependent means that its requests fail unless a query server runs.
	Dependent bool `json:"dependent,omitempty"`
}

// Deployment is a Dynamo namespace with its rollouts, as the query servers describe it.
type Deployment struct {
	DeploymentState
	QueryServers []QueryServer `json:"query_servers"` // that are reporting
}

// QueryServer is one query server of a Deployment.
type QueryServer struct {
	Name string `json:"name"`
	DeploymentRole
}

// Abandoned reports whether the deployment's requests fail because all its query servers have stopped.
func (d Deployment) Abandoned() bool { return d.Failure != "" && len(d.QueryServers) == 0 }

// generation matches what Dynamo's operator appends to the namespace of workers in a rollout.
var generation = regexp.MustCompile(`-([0-9a-f]{8}|legacy)$`)

// DeploymentOf returns the deployment of a Dynamo namespace, or of a routing group NAMESPACE/COMPONENT.
func DeploymentOf(group string) string {
	namespace, _, _ := strings.Cut(group, "/")
	return generation.ReplaceAllString(namespace, "")
}

func (d *diagnosis) deployments(s *Status) {
	for _, x := range s.Deployments {
		switch {
		case x.Abandoned():
			d.add("no_query_server", Critical, "the requests of deployment %.80q fail: %s", x.Name, x.Failure)
		case x.Failure != "":
			d.add("deployment_failing", Critical, "requests of deployment %.80q fail: %s", x.Name, x.Failure)
		case x.Fallback == FallbackBroken:
			d.add("fallback_broken", Warning, "deployment %.80q has no working fallback: %s", x.Name, x.FallbackFault)
		case x.Unverified != "":
			d.add("indexer_unverified", Warning, "deployment %.80q has an unverified indexer: %s", x.Name, x.Unverified)
		case x.Fallback == FallbackUnverified:
			d.add("indexer_unverified", Warning, "deployment %.80q has an unverified fallback: %s", x.Name, x.FallbackFault)
		}
		if x.Unconfirmed != "" {
			d.add("switch_unconfirmed", Warning, "deployment %.80q has an unconfirmed query server: %s", x.Name, x.Unconfirmed)
		}
	}
}
