package clusterbench

import (
	"fmt"
	"io"
	"text/tabwriter"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/cpuprofile"
)

// figureRows are the lines of the printed table.
var figureRows = []struct{ key, title, unit, format string }{
	{FigureCapacityWrite, "write capacity: CPU of one node over the busiest", "", "%.2f"},
	{FigureCapacityMixed, "capacity with a query per 1,800 blocks", "", "%.2f"},
	{FigureBytesShare, "bytes received, busiest node over one node", "", "%.3f"},
	{FigureOwners, "owners asked per query", "", "%.2f"},
	{FigureHedges, "  further owners asked as hedges", "", "%.2f"},
	{FigureBusiestWrite, "busiest node: CPU for a million blocks", "s", "%.3f"},
	{FigureBusiestBytes, "busiest node: bytes received per block", "B", "%.1f"},
	{FigureTotal, "CPU for a million blocks, queries included", "s", "%.3f"},
	{FigureWrite, "  written and applied everywhere", "s", "%.3f"},
	{FigureWriteNet, "  the same without what an idle cluster uses", "s", "%.3f"},
	{FigureApart, "  written by as many standalone nodes", "s", "%.3f"},
	{FigureOverApart, "  the cluster over those standalone nodes", "", "%.2f"},
	{FigureQuery, "CPU of a query", "us", "%.0f"},
	{FigureIdle, "idle: CPU a second, all nodes", "ms", "%.1f"},
	{FigureForwarded, "stored blocks that go to another node", "of 1", "%.2f"},
	{FigureFrame, "bytes of frames for each of them", "B", "%.1f"},
	{FigureLink, "payload bytes of links, resyncs and control included", "B", "%.1f"},
	{FigureWire, "all bytes of links, their headers included", "B", "%.2f"},
	{FigureKnown, "blocks of them that were named, not sent", "%", "%.1f"},
	{FigureCPUMost, "balance: CPU, largest over mean", "", "%.2f"},
	{FigureHeldMost, "balance: held blocks, largest over mean", "", "%.2f"},
	{FigureLaneFrames, "balance: frames, busiest lane over mean", "", "%.2f"},
	{FigureLaneTime, "balance: time, busiest lane over mean", "", "%.2f"},
	{FigureSeconds, "write phase, wall time", "s", "%.1f"},
	{FigureGaps, "gaps closed by replay", "", "%.0f"},
	{FigureAgain, "queries retried after a partial response", "", "%.0f"},
	{FigureStale, "responses marked stale", "", "%.0f"},
}

// Print writes the report as a table.
func (r *Report) Print(w io.Writer) error {
	source := r.Trace
	if r.Generated {
		source = "generated"
	}
	fmt.Fprintln(w, r.Host)
	fmt.Fprintf(w, "trace %s: %d requests, %d first ids, the most frequent with %d requests\n", source, r.Requests, r.FirstIDs, r.LargestIDs)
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
			if ratio := r.Sizes[i].Ratios[row.key]; i > 0 && ratio > 0 && isCPU(row.key) {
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

// isCPU reports whether a figure is printed with its ratio to the first size.
func isCPU(key string) bool {
	switch key {
	case FigureTotal, FigureWrite, FigureWriteNet, FigureQuery, FigureIdle:
		return true
	}
	return false
}
