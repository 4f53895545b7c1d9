package main

import (
	"errors"
	"math"
	"slices"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/limited"
)

// referenceRow gives the rows with more threads their rate of queries, and the goodput to compare with.
const referenceRow = "surge"

// surgeResult is what the clients got in a surge.
type surgeResult struct {
	Capacity, Seconds float64
	Demand            limited.Demand
}

func (s *surgeResult) goodput() float64 { return float64(s.Demand.Complete) / s.Seconds }

// withReference makes referenceRow precede the rows that need it.
func withReference(names []string) []string {
	first := slices.IndexFunc(names, func(name string) bool { return rows[name].threads > 0 })
	if first < 0 || slices.Contains(names[:first], referenceRow) {
		return names
	}
	others := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return name == referenceRow })
	return slices.Insert(others, first, referenceRow)
}

func latestReference(finished []job, results []result) *surgeResult {
	for i, j := range slices.Backward(finished) {
		if j.Trial.Row == referenceRow {
			return results[i].Surge
		}
	}
	return nil
}

// threadsRow repeats the surge of referenceRow with more threads than the nodes get cores.
func threadsRow(threads int, minRatio, maxMarked float64) row {
	r := peakRow((*limited.Cluster).RoutersClient, func(p *peak) error {
		if p.Reference == nil {
			return errors.New("the row " + referenceRow + " has no result to compare with")
		}
		p.Capacity = p.Reference.Capacity
		err := surge(0)(p)
		if got := p.result.Surge; got != nil {
			p.result.checkThreads(got, p.Reference, minRatio, maxMarked)
		}
		return err
	})
	r.threads = threads
	return r
}

// checkThreads allows a critical status only if any share of the responses may be marked.
func (r *result) checkThreads(got, reference *surgeResult, minRatio, maxMarked float64) {
	ratio := got.goodput() / reference.goodput()
	marked := float64(got.Demand.Marked) / math.Max(1, float64(got.Demand.Marked+got.Demand.Complete))
	ok := ratio >= minRatio && (maxMarked == 1 || marked < maxMarked && r.critical == 0)
	r.add("threads", ok, "%.0f complete responses/s, %.2f times one thread's; %.1f %% of the responses marked, and %d statuses critical",
		got.goodput(), ratio, 100*marked, r.critical)
}
