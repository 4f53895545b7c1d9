package clusterbench

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"text/tabwriter"

	"github.com/kvcluster/kvcluster/chaos/bench/cpuprofile"
)

// withRatio has the figures that are printed with their ratio to the first size.
var withRatio = []string{"cpu.total", "cpu.write", "cpu.write.net", "cpu.query", "cpu.idle"}

// figureRows are the lines of the printed table. CPU is the sum over the nodes, and a million blocks are stored or
// removed in the whole cluster. The write phase ends when all replicas have applied it.
var figureRows = []struct{ key, title, unit, format string }{
	{"capacity.write", "write capacity: CPU of one node over the busiest", "", "%.2f"},
	{"capacity.mixed", "capacity with a query per 1,800 blocks", "", "%.2f"},
	{"received.share", "bytes received, busiest node over one node", "", "%.3f"},
	{"queries.owners", "owners asked per query", "", "%.2f"},
	{"queries.hedges", "  further owners asked as hedges", "", "%.2f"},
	{"busiest.write", "busiest node: CPU for a million blocks", "s", "%.3f"},
	{"busiest.bytes", "busiest node: bytes received per block", "B", "%.1f"},
	{"cpu.total", "CPU for a million blocks, queries included", "s", "%.3f"},
	{"cpu.write", "  written and applied everywhere", "s", "%.3f"},
	{"cpu.write.net", "  the same without what an idle cluster uses", "s", "%.3f"},
	{"cpu.apart", "  written by as many standalone nodes", "s", "%.3f"},
	{"cpu.over.apart", "  the cluster over those standalone nodes", "", "%.2f"},
	{"cpu.query", "CPU of a query", "us", "%.0f"},
	{"cpu.idle", "idle: CPU a second, all nodes", "ms", "%.1f"},
	{"wire.forwarded", "stored blocks that go to another node", "of 1", "%.2f"},
	{"wire.frame", "bytes of frames for each of them", "B", "%.1f"},
	{"wire.link", "payload bytes of links, resyncs and control included", "B", "%.1f"},
	{"wire.all", "all bytes of links, their headers included", "B", "%.2f"},
	{"wire.known", "blocks of them that were named, not sent", "%", "%.1f"}, // their session had carried them before
	{"balance.cpu", "balance: CPU, largest over mean", "", "%.2f"},
	{"balance.held", "balance: held blocks, largest over mean", "", "%.2f"},
	{"lanes.frames", "balance: frames, busiest lane over mean", "", "%.2f"},
	{"lanes.time", "balance: time, busiest lane over mean", "", "%.2f"},
	{"seconds", "write phase, wall time", "s", "%.1f"},
	{"streams.gaps", "gaps closed by replay", "", "%.0f"},
	{"queries.again", "queries retried after a partial response", "", "%.0f"},
	{"queries.stale", "responses marked stale", "", "%.0f"},
}

// Print writes the report as a table.
func (r *Report) Print(w io.Writer) error {
	fmt.Fprintln(w, r.Host)
	fmt.Fprintf(w, "trace %s: %d requests, %d first ids, the most frequent with %d requests\n", cmp.Or(r.Trace, "generated"), r.Requests, r.FirstIDs, r.LargestIDs)
	rate := "read as fast as nodes can"
	if r.Rate > 0 {
		rate = fmt.Sprintf("at most %.0f blocks a second", r.Rate)
	}
	fmt.Fprintf(w, "%d mock engines, %d tokens a block, %s; %d batches, %d blocks stored, %d removed, %d held; %d queries\n",
		r.Workers, r.BlockSize, rate, r.Batches, r.Stored, r.Removed, r.Held, r.Queries)
	fmt.Fprintf(w, "%d owners of a partition (fewer with fewer nodes); %d repetitions of each size: median, lowest..highest, ratio to %d node(s)\n", r.Replicas, r.Repeat, r.Sizes[0].Nodes)
	fmt.Fprintf(w, "every batch was read and every block applied; the answers (%#016x) equal those of the reference model\n\n", uint64(r.Answers))

	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprint(t, "nodes\tunit")
	for i := range r.Sizes {
		fmt.Fprintf(t, "\t%d", r.Sizes[i].Nodes)
	}
	fmt.Fprintln(t, "\t")
	for _, row := range figureRows {
		fmt.Fprintf(t, "%s\t%s", row.title, row.unit)
		for i := range r.Sizes {
			s, ok := r.Sizes[i].Figures[row.key]
			if !ok {
				fmt.Fprint(t, "\t-")
				continue
			}
			fmt.Fprint(t, "\t", s.Text(row.format))
			if ratio := r.Sizes[i].Ratios[row.key]; i > 0 && ratio > 0 && slices.Contains(withRatio, row.key) {
				fmt.Fprintf(t, " x%.2f", ratio)
			}
		}
		fmt.Fprintln(t, "\t")
	}
	if len(r.Sizes[0].Parts) > 0 {
		fmt.Fprintln(t, "\t\t\nCPU by part, for a million blocks\ts")
		for _, part := range cpuprofile.PartNames() {
			fmt.Fprintf(t, "  %s\t", part)
			for i := range r.Sizes {
				fmt.Fprintf(t, "\t%.3f", r.Sizes[i].Parts[part])
				if first := r.Sizes[0].Parts[part]; i > 0 && first > 0 {
					fmt.Fprintf(t, " x%.2f", r.Sizes[i].Parts[part]/first)
				}
			}
			fmt.Fprintln(t, "\t")
		}
	}
	if err := t.Flush(); err != nil {
		return err
	}
	for i := range r.Sizes {
		for _, note := range r.Sizes[i].Notes {
			fmt.Fprintf(w, "%d nodes: %s\n", r.Sizes[i].Nodes, note)
		}
	}
	return nil
}
