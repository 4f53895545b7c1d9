package live

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// maxDeployments keeps the table on one screen.
const maxDeployments = 4

// maxAges keeps a row on one line.
const maxAges = 4

// deploymentTable says who serves each of Dynamo's deployments, failing ones first.
func deploymentTable(w io.Writer, deployments []api.Deployment, limit int) error {
	if len(deployments) == 0 || limit == 0 {
		return nil
	}
	deployments = slices.Clone(deployments)
	slices.SortStableFunc(deployments, func(a, b api.Deployment) int { return trueFirst(a.Failure != "", b.Failure != "") })
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprint(t, "\n  DEPLOYMENT\tSERVED BY\tFALLBACK\tQUERY SERVERS\tLAST SERVED\tSTATE\n")
	for _, d := range deployments[:min(len(deployments), limit)] {
		state := "no known fault"
		switch {
		case d.Failure != "":
			state = "FAILING"
		case d.Unconfirmed != "":
			state = "unconfirmed"
		case d.Unverified != "":
			state = "unverified"
		case d.ServedBy == api.ServedByUnknown:
			state = "-"
		}
		fmt.Fprintf(t, "  %s\t%s\t%s\t%s\t%s\t%s\n", shortName(d.Name), shortName(d.ServedBy), shortName(cmp.Or(d.Fallback, "-")), roleCounts(d.QueryServers), lastServed(d.QueryServers), state)
	}
	if omitted := len(deployments) - limit; omitted > 0 {
		fmt.Fprintf(t, "  and %d more: kvcluster status --details\n", omitted)
	}
	return t.Flush()
}

// lastServed says for each query server when it last served a frontend.
func lastServed(servers []api.QueryServer) string {
	var ages []string
	for _, s := range servers[:min(len(servers), maxAges)] {
		age := "-"
		if s.LastServedAgeMs != nil {
			age = fmt.Sprint((time.Duration(*s.LastServedAgeMs) * time.Millisecond).Truncate(time.Second), " ago")
		}
		ages = append(ages, age)
	}
	if len(servers) > maxAges {
		ages = append(ages, "...")
	}
	return cmp.Or(strings.Join(ages, ", "), "-")
}

func roleCounts(servers []api.QueryServer) string {
	counts := map[string]int{}
	var roles []string
	for _, s := range servers {
		if counts[s.Role] == 0 {
			roles = append(roles, s.Role)
		}
		counts[s.Role]++
	}
	for i, role := range roles {
		roles[i] = fmt.Sprint(counts[role], " ", role)
	}
	return client.Printable(cmp.Or(strings.Join(roles, ", "), "none"))
}

// rolesOf returns the distinct roles that a query server has in any deployment, or "".
func rolesOf(name string, deployments []api.Deployment) string {
	var roles []string
	for _, d := range deployments {
		for _, s := range d.QueryServers {
			role := s.Role
			if s.StartedAsShadow && role == "serving" {
				role = "serving (--shadow)"
			}
			if s.Name == name && role != "" && !slices.Contains(roles, role) {
				roles = append(roles, role)
			}
		}
	}
	return client.Printable(strings.Join(roles, ", "))
}
