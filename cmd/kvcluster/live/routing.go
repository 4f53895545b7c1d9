package live

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

const (
	// maxRouters and maxNameWidth keep the table on one screen.
	maxRouters, maxNameWidth = 4, 40
	trafficColumns           = "REQS\tERRS\tLOAD\tPREDICTED\tREPORTED\tTTFT"
)

// Routing fetches the routers' reports without their history, sick and busy ones first. It returns
// nil if there is no router.
func Routing(ctx context.Context, c *client.Client) (*api.Routing, error) {
	r, err := c.Routing(ctx)
	if err != nil || len(r.Routers) == 0 {
		return nil, err
	}
	r.History = []api.RoutingSample{}
	slices.SortStableFunc(r.Routers, func(a, b api.Router) int {
		return cmp.Or(trueFirst(a.Vanished, b.Vanished), cmp.Compare(b.RanksOut, a.RanksOut))
	})
	slices.SortStableFunc(r.Engines, func(a, b api.RoutedEngine) int {
		return cmp.Or(trueFirst(sick(a), sick(b)), cmp.Compare(b.Errors, a.Errors), cmp.Compare(b.InFlight, a.InFlight), cmp.Compare(b.Requests, a.Requests))
	})
	return &r, nil
}

func sick(e api.RoutedEngine) bool { return e.Out != "" && e.Out != api.OutDraining }

func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}

// RoutingTables writes all routers, queues and engines, with the error behind each ejection.
func RoutingTables(w io.Writer, r *api.Routing) error {
	fmt.Fprintf(w, "\nRouted in the last %d s:\n", r.WindowSeconds)
	if err := routerTable(w, "", r.Routers, nil, len(r.Routers)); err != nil {
		return err
	}
	if err := queueTable(w, "", r, len(r.Queues)); err != nil || len(r.Engines) == 0 {
		return err
	}
	return engineTable(w, "", r.Engines, len(r.Engines), true)
}

// routingLines writes the totals of all routers.
func routingLines(w io.Writer, r *api.Routing) {
	t := r.Total
	fmt.Fprintf(w, "  routing   last %d s: requests %s   errors %s   load %d   ranks out %d of %d\n",
		r.WindowSeconds, Count(float64(t.Requests)), Count(float64(t.Errors)), t.InFlight, r.RanksOut, r.Ranks)
	fmt.Fprintf(w, "  hit rate  best %s   predicted %s   reported %s   TTFT %s   p90 %s\n",
		best(t), predicted(t), reported(t), milliseconds(t.FirstTokenP50Ms), milliseconds(t.FirstTokenP90Ms))
	if t.ReportedPredictedTokens > 0 && 10*t.ReportedPromptTokens < 9*t.PromptTokens {
		fmt.Fprintf(w, "            engines report %s of the traffic, for which %s was predicted\n",
			percent(t.ReportedPromptTokens, t.PromptTokens), percent(t.ReportedPredictedTokens, t.ReportedPromptTokens))
	}
	var failed, rejected, routed, unscored, micros float64
	for _, x := range r.Routers {
		c := x.Clients
		failed, rejected = failed+float64(c.Failed), rejected+float64(c.Rejected)
		routed, unscored, micros = routed+float64(c.Routed), unscored+float64(c.Unscored), micros+float64(c.RoutingMicros)
	}
	if failed+rejected+routed > 0 {
		fmt.Fprintf(w, "  clients   failed %s   rejected %s   unscored %.0f%%   routing delay %.1f ms\n", Count(failed), Count(rejected), 100*unscored/max(routed, 1), micros/1000/max(routed, 1))
	}
}

// dynamoLine writes the totals of the query servers, if any is reporting.
func dynamoLine(w io.Writer, routers []api.Router) {
	var total api.Clients
	servers := 0
	for _, r := range routers {
		if r.Kind != api.KindDynamo || r.Vanished {
			continue
		}
		servers++
		total.Routed += r.Clients.Routed
		total.Unscored += r.Clients.Unscored
		total.Failed += r.Clients.Failed
	}
	if servers > 0 {
		fmt.Fprintf(w, "  dynamo    query servers: %d   failed %s   unscored %s\n", servers, Count(float64(total.Failed)), percent(total.Unscored, total.Routed))
	}
}

// seesEngines reports whether any router is a proxy or a picker.
func seesEngines(routers []api.Router) bool {
	return slices.ContainsFunc(routers, func(r api.Router) bool { return r.Kind != api.KindDynamo })
}

func (s *Snapshot) matchField() string {
	if s.Matches == nil {
		return ""
	}
	return " matched=" + percent(s.Matches.MatchedBlocks, s.Matches.QueriedBlocks)
}

// routingFields returns the end of Line.
func (s *Snapshot) routingFields() string {
	r := s.Routing
	if r == nil {
		return ""
	}
	reporting, t := 0, r.Total
	for _, x := range r.Routers {
		if !x.Vanished {
			reporting++
		}
	}
	return fmt.Sprintf(" routers=%d/%d ranks_out=%d/%d requests/s=%.1f load=%d predicted=%s reported=%s ttft=%s waiting=%d", reporting, len(r.Routers),
		r.RanksOut, r.Ranks, float64(t.Requests)/float64(max(r.WindowSeconds, 1)), t.InFlight, predicted(t), reported(t), milliseconds(t.FirstTokenP50Ms), r.Waiting)
}

func routerTable(w io.Writer, indent string, routers []api.Router, deployments []api.Deployment, limit int) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	columns, cells := "QUERY SERVER\tQUERIES\tERRS\tUNSCORED\tDELAY", queryCells
	if seesEngines(routers) {
		columns, cells = "ROUTER\tKIND\t"+trafficColumns, func(r api.Router) string { return shortName(r.Kind) + "\t" + trafficCells(r.Traffic) }
	}
	fmt.Fprintf(t, "\n%s%s\tSTATE\n", indent, columns)
	for _, r := range routers[:min(len(routers), limit)] {
		state := cmp.Or(rolesOf(r.Name, deployments), "ok")
		if r.Vanished {
			state = "VANISHED"
		} else if r.RanksOut > 0 {
			state = fmt.Sprintf("%d out", r.RanksOut)
		}
		fmt.Fprintf(t, "%s%s\t%s\t%s\n", indent, shortName(r.Name), cells(r), state)
	}
	return finish(t, indent, len(routers)-limit)
}

func engineTable(w io.Writer, indent string, engines []api.RoutedEngine, limit int, details bool) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintf(t, "\n%sENGINE\tRANK\t%s\tSTATE\n", indent, trafficColumns)
	for _, e := range engines[:min(len(engines), limit)] {
		state := "ok"
		switch {
		case e.Out != "" && details && e.OutDetail != "":
			state = e.Out + ": " + e.OutDetail
		case e.Out != "":
			state = e.Out
		case details && e.UnindexedReason != "":
			state = "no scores: " + e.UnindexedReason
		case e.Unindexed:
			state = "no scores"
		}
		if sick(e) {
			state = "OUT " + state
		}
		fmt.Fprintf(t, "%s%s\t%d\t%s\t%s\n", indent, shortName(e.Instance), e.Rank, trafficCells(e.Traffic), client.Printable(state))
	}
	return finish(t, indent, len(engines)-limit)
}

func finish(t *tabwriter.Writer, indent string, omitted int) error {
	if omitted > 0 {
		fmt.Fprintf(t, "%sand %d more: kvcluster workers\n", indent, omitted)
	}
	return t.Flush()
}

func queryCells(r api.Router) string {
	c := r.Clients
	return fmt.Sprintf("%s\t%s\t%s\t%s", Count(float64(r.Requests)), Count(float64(r.Errors)), percent(c.Unscored, c.Routed), lag(time.Duration(c.RoutingMicros/max(c.Routed, 1))*time.Microsecond))
}

func trafficCells(t api.Traffic) string {
	return fmt.Sprintf("%s\t%s\t%d\t%s\t%s\t%s", Count(float64(t.Requests)), Count(float64(t.Errors)), t.InFlight, predicted(t), reported(t), milliseconds(t.FirstTokenP50Ms))
}

// best is a range if only some responses report their hits, and have hit more than the best ranks' scores show of all.
func best(t api.Traffic) string {
	ofAll := percent(t.BestTokens, t.PromptTokens)
	isLower := float64(t.BestTokens)*float64(t.ReportedPromptTokens) < float64(t.ReportedTokens)*float64(t.PromptTokens)
	if isLower && ofAll != reported(t) {
		return ofAll + " to " + reported(t)
	}
	return ofAll
}

func predicted(t api.Traffic) string { return percent(t.PredictedTokens, t.PromptTokens) }
func reported(t api.Traffic) string  { return percent(t.ReportedTokens, t.ReportedPromptTokens) }

func percent(part, whole uint64) string {
	if whole == 0 {
		return "-"
	}
	return fmt.Sprintf("%.0f%%", 100*float64(part)/float64(whole))
}

func milliseconds(ms float64) string {
	return lag(time.Duration(ms * float64(time.Millisecond)).Round(time.Millisecond))
}

func shortName(name string) string { return shorten(name, maxNameWidth) }

// shorten keeps the end of a long name, where the names of pods and hosts differ.
func shorten(name string, width int) string {
	if runes := []rune(name); len(runes) > width {
		name = "…" + string(runes[len(runes)-width+1:])
	}
	return client.Printable(name)
}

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
