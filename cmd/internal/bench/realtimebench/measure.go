package realtimebench

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/compare"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/report"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/routerload"
)

// figure is a measure that each arm has. Its targets apply to the ratio of the arms.
type figure struct {
	key, title, unit string
	must, aim        float64
	noRatio          bool
}

// fleetRow returns a row of kvcluster beside another arm, or alone if that is "".
func fleetRow(name, title, other string, prepare func(context.Context, *compare.Bench) (compare.Repetition, error), figures ...figure) compare.Row {
	row := report.Row{Name: name, Title: title, Arms: []string{compare.ArmOne}}
	if other != "" {
		row.Arms = append(row.Arms, other)
	}
	for _, f := range figures {
		measures := compare.Measures(compare.ArmOne, other, f.key, f.title, f.unit, false, f.must, f.aim)
		switch {
		case other == "":
			measures = measures[:1]
		case f.noRatio:
			measures = measures[:2]
		}
		if f.noRatio {
			measures[0].AtLeast, measures[0].Aim = f.must, f.aim
		}
		row.Measures = append(row.Measures, measures...)
	}
	return compare.Row{Row: row, Prepare: prepare}
}

// Rows returns the default rows of kvcluster beside the arm other, or alone if that is "".
func Rows(other string) []compare.Row {
	busiest := figure{key: "busiest", title: "cores of the busiest node, ingest", unit: "cores", must: 0.7, aim: 0.4}
	return []compare.Row{
		fleetRow("one", "real-time ingest and queries, one node", other, pacedIngest(1, pacedfleet.BlockSize), ingestFigures(0.75, 0.5, 1.1)...),
		fleetRow("eight", "real-time ingest and queries, eight nodes", other, pacedIngest(8, pacedfleet.BlockSize), slices.Insert(ingestFigures(0, 0, 1.1), 0, busiest)...),
		fleetRow("page1", "real-time ingest and queries, one node, page size 1", other, pacedIngest(1, 1), ingestFigures(0, 0, 1.1)...),
		fleetRow("idle", "a proxy without requests", other, prepareIdleProxy, figure{key: "cores", title: "CPU", unit: "cores", must: 0.25, aim: 0.1}),
		fleetRow("proxy", "CPU per request of a proxy and its node", other, routedRequests(routerload.Proxy), requestFigures...),
		fleetRow("picker", "CPU per request of a picker and its node", other, routedRequests(routerload.Picker), requestFigures...),
	}
}

// BesideDynamo returns the rows that `bench peer` runs beside Dynamo's standalone and served indexers.
func BesideDynamo() []compare.Row {
	figures := ingestFigures(0.3, 0, 0)
	lag := &figures[slices.IndexFunc(figures, func(f figure) bool { return f.key == "lag50" })]
	lag.must, lag.aim = 1.1, 0.8
	return []compare.Row{
		fleetRow("realtime", "real-time ingest and queries", compare.ArmDynamo, prepareBesideDynamo, figures...),
		servedRow("served16", "in place of the served indexer, block size 16", 16),
		servedRow("served1", "in place of the served indexer, page size 1", 1),
	}
}

// Measure plays a fleet in real time to nodes and routers. With c.Baseline, runs of both
// programs are interleaved. If rows fail, the report has the others.
func Measure(ctx context.Context, c compare.Config) (*report.Report, error) {
	other := ""
	if c.Baseline != nil {
		other = compare.ArmRelease
	}
	rows := Rows(other)
	if len(c.Only) > 0 {
		rows = slices.Concat(rows, growthRows(other), referenceRows(other))
	}
	if err := bench.CheckRowNames(c.Only, rows, func(r compare.Row) string { return r.Name }); err != nil {
		return nil, err
	}
	rows = slices.DeleteFunc(rows, func(r compare.Row) bool { return len(c.Only) > 0 && !slices.Contains(c.Only, r.Name) })
	if c.OwnFirstBlocks {
		for i, r := range rows {
			if !allowsOwnFirstBlocks(r.Name) {
				return nil, fmt.Errorf("%w: row %s has no prompts with their own first blocks; select one, eight or growthN with --only", bench.ErrJob, r.Name)
			}
			rows[i].Title += ", prompts with their own first blocks"
		}
	}
	return c.Measure(ctx, "realtime", rows)
}

// allowsOwnFirstBlocks excludes the rows whose first blocks would repeat, and those that need a score for every worker.
func allowsOwnFirstBlocks(row string) bool {
	return row == "one" || row == "eight" || strings.HasPrefix(row, "growth")
}

// eachArm returns a repetition that measures the arms sequentially.
func eachArm(measure func(ctx context.Context, arm string) (map[string]float64, error)) compare.Repetition {
	return func(ctx context.Context, arms []string) (map[string]float64, error) {
		all := map[string]float64{}
		for _, arm := range arms {
			figures, err := measure(ctx, arm)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", arm, err)
			}
			for key, v := range figures {
				all[arm+"."+key] = v
			}
		}
		return all, nil
	}
}
