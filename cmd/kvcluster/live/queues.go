package live

import (
	"fmt"
	"io"
	"slices"
	"text/tabwriter"

	"github.com/kvcluster/kvcluster/router/api"
)

// maxQueues keeps the table on one screen.
const maxQueues = 4

// hasWaits reports whether any request has waited in the window. Until then, status shows no queues.
func hasWaits(r *api.Routing) bool {
	return r != nil && slices.ContainsFunc(r.Queues, func(q api.Queue) bool { return q.Waiting+q.LongestMs > 0 })
}

// queueTable writes the queues in the node's order, which begins with the longest waits.
func queueTable(w io.Writer, indent string, r *api.Routing, limit int) error {
	if !hasWaits(r) || limit == 0 {
		return nil
	}
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintf(t, "\n%sQUEUE OF MODEL\tPRIORITY\tTENANT\tWAITING\tLOAD\tWAIT\tLONGEST\n", indent)
	for _, q := range r.Queues[:min(len(r.Queues), limit)] {
		model := q.Model
		if q.Group != "default" {
			model += " (" + q.Group + ")"
		}
		fmt.Fprintf(t, "%s%s\t%s\t%s\t%d\t%d\t%s\t%s\n", indent, shortName(model), shortName(q.Priority), shortName(q.Tenant),
			q.Waiting, q.InFlight, milliseconds(float64(q.MeanMs)), milliseconds(float64(max(q.LongestMs, q.OldestMs))))
	}
	return finish(t, indent, len(r.Queues)-limit)
}
