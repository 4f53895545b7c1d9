package fleet

import (
	"math"
	"slices"
	"sort"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/scheduler"
	"github.com/kvcluster/kvcluster/router/api"
)

// hostCredit and diskCredit discount offloaded tokens, which must be loaded first.
const (
	hostCredit = 0.8
	diskCredit = 0.3
)

// numbering translates between the index's rank table and a fleet. It is immutable.
type numbering struct {
	table  *api.RankTable
	index  []int32 // by number in the table: Target.Index, or -1
	number []int32 // by Target.Index: the number in the table, or -1
}

// Scores translates a response of the index. The numbering is computed once for each table of a model.
func (f *Fleet) Scores(model string, found *api.RankScores) Scores {
	table := found.Table
	if last, ok := f.numberings.Load(model); ok && last.(*numbering).table == table {
		return Scores{last.(*numbering), found.Runs, found.Prefixes}
	}
	n := &numbering{table, slices.Repeat([]int32{-1}, len(table.Ranks)), slices.Repeat([]int32{-1}, len(f.All))}
	for number, id := range table.Ranks {
		if t := f.targets[rankOfModel{model, scheduler.Key{Worker: string(id.Instance), Rank: id.Rank}}]; t != nil {
			n.index[number] = t.Index
			n.number[t.Index] = int32(number)
		}
	}
	f.numberings.Store(model, n)
	return Scores{n, found.Runs, found.Prefixes}
}

// Scores is the index's response for a fleet. The zero value stands for no response.
type Scores struct {
	*numbering
	runs     []api.Run
	prefixes []api.Prefixes // of each run; may be nil
}

// Known reports whether the index responded.
func (s Scores) Known() bool { return s.numbering != nil }

// Credits returns the value of each rank's cached tokens to the policy, by Target.Index. It
// reuses the memory of dst.
func (s Scores) Credits(dst []scheduler.Credit) []scheduler.Credit {
	dst = slices.Grow(dst[:0], len(s.number))[:len(s.number)]
	clear(dst)
	for n, run := range s.runs {
		var credit scheduler.Credit
		credit.Cached = int32(min(float64(run.GPU)+hostCredit*float64(run.CPU-run.GPU)+diskCredit*float64(run.Disk-run.CPU), math.MaxInt32))
		if s.prefixes != nil && s.prefixes[n].FullAttention > run.Disk {
			credit.Junction = int32(min(s.prefixes[n].FullAttention, math.MaxInt32))
		}
		for _, i := range s.index[run.First:run.End] {
			if i >= 0 {
				dst[i] = credit
			}
		}
	}
	return dst
}

// Of returns what t holds.
func (s Scores) Of(t *scheduler.Target) api.Tiers {
	number := int(s.number[t.Index])
	i := sort.Search(len(s.runs), func(i int) bool { return s.runs[i].End > number })
	if i == len(s.runs) || s.runs[i].First > number {
		return api.Tiers{}
	}
	return s.runs[i].Tiers
}

// Best returns the longest prefix that any rank holds, in any tier.
func (s Scores) Best() (tokens int) {
	for _, run := range s.runs {
		tokens = max(tokens, int(run.Disk))
	}
	return tokens
}
