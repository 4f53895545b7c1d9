package main

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/run/internal/check"
	"github.com/kvcluster/kvcluster/router/client"
)

// runReport presents the verdicts of a chaos run as Markdown and as one HTML page.
type runReport struct {
	Command  string // repeats the run
	Verdicts []*check.Verdict
}

// Passed reports whether the run has clusters and all of them passed.
func (r runReport) Passed() bool {
	return len(r.Verdicts) > 0 && !slices.ContainsFunc(r.Verdicts, func(v *check.Verdict) bool { return !v.Passed() })
}

// Summary gives the verdict and the size of the run.
func (r runReport) Summary() string {
	var faults, responses, unmarked, violations int
	for _, v := range r.Verdicts {
		faults += len(v.Faults)
		responses += len(v.History.Responses)
		for i := range v.History.Responses {
			if v.History.Responses[i].Unmarked() {
				unmarked++
			}
		}
		for _, violation := range v.Violations {
			violations += violation.Count
		}
	}
	verdict := "FAILED"
	if r.Passed() {
		verdict = "PASSED"
	}
	return fmt.Sprintf("%s. Clusters: %d. Faults: %d. Responses: %d, of which %d unmarked. Violations: %d.", verdict, len(r.Verdicts), faults, responses, unmarked, violations)
}

// Recovery returns the table of recovery times by kind of fault. The first row is the header.
func (r runReport) Recovery() [][]string {
	byKind := map[string][]check.FaultStats{}
	for _, v := range r.Verdicts {
		for _, f := range v.Faults {
			byKind[f.Kind] = append(byKind[f.Kind], f)
		}
	}
	rows := [][]string{{"Fault", "Count", "Marked or failed", "Oldest unmarked score (s)", "Exact after (s), median / max", "Replicated after (s), median / max", "Workers cleared", "Marked for a slow handover"}}
	for _, kind := range slices.Sorted(maps.Keys(byKind)) {
		var sum check.FaultStats
		var exact, whole []time.Duration
		for _, f := range byKind[kind] {
			sum.Responses, sum.Marked, sum.Cleared = sum.Responses+f.Responses, sum.Marked+f.Marked, sum.Cleared+f.Cleared
			sum.Oldest, sum.Handover = max(sum.Oldest, f.Oldest), sum.Handover+f.Handover
			exact, whole = append(exact, f.Exact), append(whole, f.Whole)
		}
		rows = append(rows, []string{kind, fmt.Sprint(len(exact)), share(sum.Marked, sum.Responses), seconds(sum.Oldest), spread(exact), spread(whole), fmt.Sprint(sum.Cleared),
			fmt.Sprint(sum.Handover, " of ", sum.Responses)})
	}
	return rows
}

func seconds(d time.Duration) string { return fmt.Sprintf("%.1f", d.Seconds()) }

func share(part, total int) string {
	return fmt.Sprintf("%.1f %%", 100*float64(part)/float64(max(total, 1)))
}

// spread gives the median and the maximum.
func spread(times []time.Duration) string {
	slices.Sort(times)
	n := len(times)
	return seconds((times[(n-1)/2]+times[n/2])/2) + " / " + seconds(times[n-1])
}

// WriteMarkdown writes the recovery table, the violations and the verdict.
func (r runReport) WriteMarkdown(w io.Writer) error {
	var b strings.Builder
	for i, row := range r.Recovery() {
		fmt.Fprintf(&b, "| %s |\n", strings.Join(row, " | "))
		if i == 0 {
			fmt.Fprintf(&b, "|%s\n", strings.Repeat(" --- |", len(row)))
		}
	}
	b.WriteString("\n")
	for _, v := range r.Verdicts {
		for _, x := range v.Violations {
			fmt.Fprintf(&b, "* %s at %s s, fault %s: %s (%dx): %s\n", v.History.Name, seconds(x.At), cmp.Or(x.Fault, "none"), x.Check, x.Count, x.Text)
		}
	}
	fmt.Fprintf(&b, "\n%s\nRepeat with: %s\n", r.Summary(), r.Command)
	_, err := io.WriteString(w, client.PrintableLines(b.String()))
	return err
}
