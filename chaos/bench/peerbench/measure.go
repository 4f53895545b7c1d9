// Package peerbench compares kvcluster with Dynamo's standalone indexer over sockets, and with smg's
// chain index on op lists.
package peerbench

import (
	"context"
	"fmt"
	"slices"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/compare"
	"github.com/kvcluster/kvcluster/chaos/bench/indexbench"
	"github.com/kvcluster/kvcluster/chaos/bench/realtimebench"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/oplist"
)

// Rows returns all rows, in the order in which they are shown.
func Rows() []compare.Row {
	measures := func(key, title, unit string, higherIsBetter bool, must, aim float64) []report.Measure {
		return compare.Measures(compare.ArmOne, compare.ArmDynamo, key, title, unit, higherIsBetter, must, aim)
	}
	rate := func(must, aim float64) []report.Measure {
		return measures("rate", "block operations", "M/CPU-s", true, must, aim)
	}
	three := compare.Measures(compare.ArmThree, compare.ArmDynamo, "p50", "p50", "ms", false, 4, 2)
	lag := row("lag", "publish to visible at 400 batches per second", compare.ArmDynamo, prepareLag, append(measures("p50", "p50", "ms", false, 1.5, 1), three[0], three[2]))
	lag.Arms = slices.Insert(lag.Arms, 1, compare.ArmThree)
	return append(realtimebench.BesideDynamo(),
		row("block16", "saturated ingest, block size 16", compare.ArmDynamo, prepareBlock16, rate(7, 12), measures("rss", "RSS per held block", "B", false, 0.25, 0.15)),
		row("page1", "saturated ingest, page size 1", compare.ArmDynamo, preparePage1, rate(6, 10)),
		row("decode", "decode batches, 2,000 per second", compare.ArmDynamo, prepareDecode, rate(2, 4)),
		row("hashes", "a 128k-token query by hashes", compare.ArmDynamo, prepareHashes, measures("cpu", "CPU", "us", false, 0.5, 0.25)),
		lag,
		chainRow("chain", conversationTape, oplist.Config{Copies: 4, Workers: 128, Capacity: 8192}),
		chainRow("chain-small", conversationTape, oplist.Config{Copies: 1, Workers: 16, Capacity: 2048}),
		chainRow("chain-coding", codingTape, oplist.Config{Copies: 2, Workers: 64, Capacity: 8192, Sticky: true}),
	)
}

func row(name, title, peer string, prepare func(*compare.Bench) compare.Repetition, measures ...[]report.Measure) compare.Row {
	return compare.Row{Row: report.Row{Name: name, Title: title, Measures: slices.Concat(measures...)}, Arms: []string{compare.ArmOne, peer}, Peer: peer, Prepare: prepare}
}

// Measure gives kvcluster and another indexer the same input in interleaved runs of fresh
// processes. A response that differs from the reference model is an error. If rows fail, the report
// has the others.
func Measure(ctx context.Context, c compare.Config) (*report.Report, error) {
	return c.Run(ctx, "peer", func(b *compare.Bench) {
		rows := bench.Must(selectRows(&c))
		if slices.ContainsFunc(rows, func(r compare.Row) bool { return r.Peer == compare.ArmDynamo }) {
			bench.Check(bench.OnlyLoopback("Dynamo's indexer, which listens on all addresses,", "peer"))
		}
		b.Measure(rows)
	})
}

func selectRows(c *compare.Config) (rows []compare.Row, err error) {
	programs := map[string]struct{ flag, path string }{compare.ArmDynamo: {"--python", c.Python}, compare.ArmChain: {"--chain", c.Chain}}
	for _, row := range Rows() {
		program, named := programs[row.Peer], slices.Contains(c.Only, row.Name)
		if named && program.path == "" {
			return nil, fmt.Errorf("%w: row %s needs %s", bench.ErrJob, row.Name, program.flag)
		}
		if named || len(c.Only) == 0 && program.path != "" {
			rows = append(rows, row)
		}
	}
	if err := bench.Among("row", compare.Names(Rows()), c.Only...); err != nil {
		return nil, err
	}
	if len(rows) == 0 {
		return nil, fmt.Errorf("%w: no peer to compare with; give --python, --chain or both", bench.ErrJob)
	}
	return rows, nil
}

// tapeWriter builds an op list, and returns its file and its results.
type tapeWriter func(*compare.Bench, oplist.Config) (string, indexbench.Answers)

func conversationTape(b *compare.Bench, list oplist.Config) (string, indexbench.Answers) {
	return indexbench.WriteTape(b.Scenario, b.Trace, b.Size(0, 200), list)
}

func codingTape(b *compare.Bench, list oplist.Config) (string, indexbench.Answers) {
	return indexbench.WriteCodingTape(b.Scenario, b.Sessions, b.Size(0, 4), list)
}

// chainRow runs an op list on our translators and tree, and on smg's chain index
// (chaos/oplist/chain), both without sockets.
func chainRow(name string, write tapeWriter, list oplist.Config) compare.Row {
	return row(name, "op list beside smg's chain index", compare.ArmChain, func(b *compare.Bench) compare.Repetition { return prepareChain(b, write, list) },
		compare.Measures(compare.ArmOne, compare.ArmChain, "rate", "block operations", "M/CPU-s", true, 1.5, 2),
		compare.Measures(compare.ArmOne, compare.ArmChain, "p50", "query p50", "ns", false, 0.8, 0.5),
		compare.Measures(compare.ArmOne, compare.ArmChain, "p99", "query p99", "ns", false, 1, 0),
		compare.Measures(compare.ArmOne, compare.ArmChain, "live", "live bytes per held block", "B", false, 1, 0),
	)
}

func prepareChain(b *compare.Bench, write tapeWriter, list oplist.Config) compare.Repetition {
	tape, want := write(b, list)
	b.Inputs = fmt.Sprintf("%s, %d held blocks", list, want.Held)
	spawners := map[string]indexbench.Spawner{
		compare.ArmOne:   indexbench.Command(b.Harness, "child"),
		compare.ArmChain: indexbench.Command(b.Chain, tape),
	}
	return compare.EachArm(func(s *bench.Scenario, arm string) report.Figures {
		result := bench.Must(spawners[arm].Do(s, indexbench.Job{Row: indexbench.RowOplist, Arm: arm, Tape: tape}))
		bench.Check(result.Check(want))
		r := result.Run
		return report.Figures{"rate": r.PerCPU / 1e6, "live": r.BytesHeld.Live, "p50": r.QueryNs.P50, "p99": r.QueryNs.P99}
	})
}
