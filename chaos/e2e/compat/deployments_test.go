package compat

import (
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

// Since 24649df, the file deployments says that this deployment depends on query servers.
// It has no workers, so the golden responses do not show it.
const dependentDeployment = "dependent"

// checkDeployments gives the stored deployment a worker, and expects its outage to be reported.
func (c *cluster) checkDeployments() {
	c.ok(0, fmt.Sprintf(`POST /register {"instance_id":73,"model_name":"dynamo","routing_group":"%s/backend","block_size":2,
		"endpoint":"ipc:///nonexistent/73","dynamo_publisher_id":73}`, dependentDeployment))
	eventually(c.t, time.Minute, func() error {
		var status api.Status
		must(c.t, unmarshal([]byte(jsonText(c.ok(0, "GET /status"))), &status))
		if !slices.ContainsFunc(status.Deployments, api.Deployment.Abandoned) {
			return fmt.Errorf("no deployment lacks its query servers: %+v", status.Deployments)
		}
		return nil
	})
}
