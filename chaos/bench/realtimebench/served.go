package realtimebench

import (
	"slices"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/compare"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
)

const (
	// servedWorkers is near the most that Dynamo's served indexer subscribes to.
	servedWorkers = 1000
	// A conversation of servedTurns has about 100,000 tokens, and a worker caches five of them.
	servedTurns, servedCapacity = 7, 32768
	// pageOneRate is a worker's requests per second at page size 1, which gives the fleet a million block operations.
	pageOneRate = 0.6

	maxFailedPercent = 1
)

// servedFigures are measured for each arm.
var servedFigures = append(ingestFigures(0, 0, 0),
	figure{key: "roundtrip", title: "mean round trip", unit: "ms"}, figure{key: "query", title: "CPU per query", unit: "ms"})

// pairing names a ratio of two arms.
type pairing struct{ arm, over string }

func (p pairing) key(figure string) string {
	if p.over == compare.ArmDynamo { // the peer, whose ratios the report adds
		return p.arm + "." + figure + ".ratio"
	}
	return p.arm + "." + figure + "." + p.over
}

var servedPairings = []pairing{
	{compare.ArmOne, compare.ArmDynamo}, {compare.ArmThree, compare.ArmDynamo},
	{compare.ArmOne, compare.ArmFloor}, {compare.ArmOne, compare.ArmRelease}, {compare.ArmThree, compare.ArmReleaseThree},
}

// servedTargets has the limit and the aim of some ratios.
var servedTargets = map[string][2]float64{
	"kvcluster.mixed.ratio": {0.45, 0.3}, "kvcluster.rss.ratio": {0.55, 0.4}, "kvcluster.roundtrip.ratio": {0.55, 0.35},
	"kvcluster3.mixed.ratio": {0.85, 0.5}, "kvcluster3.rss.ratio": {1.05, 0.8}, "kvcluster3.roundtrip.ratio": {1.3, 0.8},
	"kvcluster.query50.ratio": {1.1, 0.5}, "kvcluster3.query50.ratio": {1.2, 0.8}, "kvcluster.lag50.ratio": {1.1, 0.8},
}

// servedRow compares one process and a cluster with Dynamo's served indexer and the floor.
func servedRow(name, title string, pageSize int) compare.Row {
	row := compare.Row{
		Row:     report.Row{Name: name, Title: title},
		Arms:    []string{compare.ArmOne, compare.ArmRelease, compare.ArmThree, compare.ArmReleaseThree, compare.ArmFloor, compare.ArmDynamo},
		Peer:    compare.ArmDynamo,
		Prepare: func(b *compare.Bench) compare.Repetition { return servedRepetition(b, pageSize) },
	}
	for _, f := range servedFigures {
		for _, arm := range row.Arms {
			m := report.Measure{Key: arm + "." + f.key, Title: f.title + ", " + arm, Unit: f.unit}
			if arm == compare.ArmOne {
				m.AtLeast = f.must
			}
			if f.key == "failed" && arm != compare.ArmDynamo { // a failed query saves CPU
				m.AtLeast = maxFailedPercent
			}
			row.Measures = append(row.Measures, m)
		}
		for _, p := range servedPairings {
			if target := servedTargets[p.key(f.key)]; !f.noRatio {
				row.Measures = append(row.Measures, report.Measure{Key: p.key(f.key), Title: f.title + ", " + p.arm + " over " + p.over, Unit: "x", AtLeast: target[0], Aim: target[1]})
			}
		}
	}
	return row
}

func servedRepetition(b *compare.Bench, pageSize int) compare.Repetition {
	fleet := b.Fleet()
	fleet.Dynamo, fleet.Turns, fleet.Workers = true, servedTurns, max(2, min(fleet.Workers, servedWorkers))
	fleet.Capacity = b.Size(servedCapacity, fleet.Capacity)
	rate := defaultRate
	if pageSize == 1 {
		rate = pageOneRate
	}
	measure := pacedRepetition(b, 1, withPageSize(fleet, pageSize), rate, 0)
	return func(s *bench.Scenario, arms []string) report.Figures {
		figures := measure(s, slices.DeleteFunc(arms, func(arm string) bool { return b.Command(arm) == nil || !bench.Selects(b.Arms, arm) }))
		for _, p := range servedPairings {
			for _, f := range servedFigures {
				if v, ok := figures[p.arm+"."+f.key]; ok && p.over != compare.ArmDynamo && figures[p.over+"."+f.key] > 0 {
					figures[p.key(f.key)] = v / figures[p.over+"."+f.key]
				}
			}
		}
		return figures
	}
}
