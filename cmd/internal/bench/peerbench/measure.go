package peerbench

import (
	"context"
	"fmt"
	"net"
	"slices"

	"github.com/kvcluster/kvcluster/chaos/oplist"
	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/compare"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/realtimebench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/report"
)

// Rows returns all rows, in the order in which they are shown.
func Rows() []compare.Row {
	two := []string{compare.ArmOne, compare.ArmDynamo}
	rate := func(must, aim float64) []report.Measure {
		return compare.Measures(compare.ArmOne, compare.ArmDynamo, "rate", "block operations", "M/CPU-s", true, must, aim)
	}
	lag := compare.Measures(compare.ArmThree, compare.ArmDynamo, "p50", "p50", "ms", false, 4, 2)
	return append(realtimebench.BesideDynamo(), []compare.Row{
		{Row: report.Row{Name: "block16", Title: "saturated ingest, block size 16", Arms: two,
			Measures: append(rate(7, 12), compare.Measures(compare.ArmOne, compare.ArmDynamo, "rss", "RSS per held block", "B", false, 0.25, 0.15)...)}, Prepare: prepareBlock16},
		{Row: report.Row{Name: "page1", Title: "saturated ingest, page size 1", Arms: two, Measures: rate(6, 10)}, Prepare: preparePage1},
		{Row: report.Row{Name: "decode", Title: "decode batches, 2,000 per second", Arms: two, Measures: rate(2, 4)}, Prepare: prepareDecode},
		{Row: report.Row{Name: "hashes", Title: "a 128k-token query by hashes", Arms: two, Measures: compare.Measures(compare.ArmOne, compare.ArmDynamo, "cpu", "CPU", "us", false, 0.5, 0.25)}, Prepare: prepareHashes},
		{Row: report.Row{Name: "lag", Title: "publish to visible at 400 batches per second", Arms: []string{compare.ArmOne, compare.ArmThree, compare.ArmDynamo},
			Measures: append(compare.Measures(compare.ArmOne, compare.ArmDynamo, "p50", "p50", "ms", false, 1.5, 1), lag[0], lag[2])}, Prepare: prepareLag},
		chainRow("chain", oplist.Config{Copies: 4, Workers: 128, Capacity: 8192}),
		chainRow("chain-small", oplist.Config{Copies: 1, Workers: 16, Capacity: 2048}),
	}...)
}

// Measure gives kvcluster and another indexer the same input in interleaved runs of fresh
// processes. A response that differs from the reference model is an error. If rows fail, the report
// has the others.
func Measure(ctx context.Context, c compare.Config) (*report.Report, error) {
	rows, err := selectRows(&c)
	if err == nil && slices.ContainsFunc(rows, func(r compare.Row) bool { return r.Peer() == compare.ArmDynamo }) {
		err = onlyLoopback()
	}
	if err != nil {
		return nil, err
	}
	return c.Measure(ctx, "peer", rows)
}

func selectRows(c *compare.Config) (rows []compare.Row, err error) {
	programs := map[string]struct{ flag, path string }{compare.ArmDynamo: {"--python", c.Python}, compare.ArmChain: {"--chain", c.Chain}}
	for _, row := range Rows() {
		program, named := programs[row.Peer()], slices.Contains(c.Only, row.Name)
		if named && program.path == "" {
			return nil, fmt.Errorf("%w: row %s needs %s", bench.ErrJob, row.Name, program.flag)
		}
		if named || len(c.Only) == 0 && program.path != "" {
			rows = append(rows, row)
		}
	}
	if err := bench.CheckRowNames(c.Only, Rows(), func(r compare.Row) string { return r.Name }); err != nil {
		return nil, err
	}
	if len(rows) == 0 {
		return nil, fmt.Errorf("%w: no peer to compare with; give --python, --chain or both", bench.ErrJob)
	}
	return rows, nil
}

// onlyLoopback refuses a machine on which Dynamo's indexer, which always listens on all
// addresses, could be reached from outside.
func onlyLoopback() error {
	interfaces, err := net.Interfaces()
	if err != nil {
		return err
	}
	for _, i := range interfaces {
		if i.Flags&net.FlagUp != 0 && i.Flags&net.FlagLoopback == 0 {
			return fmt.Errorf("%w: Dynamo's indexer would listen on %s; use `make bench-peer`, which creates a network namespace", bench.ErrJob, i.Name)
		}
	}
	return nil
}
