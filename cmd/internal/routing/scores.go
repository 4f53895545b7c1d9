package routing

import (
	"math"
	"slices"
	"sort"

	"github.com/kvcluster/kvcluster/router/api"
)

// hostCredit and diskCredit discount offloaded tokens, which must be loaded first.
const hostCredit, diskCredit = 0.8, 0.3

// numbering translates between the index's rank table and a fleet. It is immutable.
type numbering struct {
	table  *api.RankTable
	index  []int32 // by number in the table: target.index, or -1
	number []int32 // by target.index: the number in the table, or -1
}

// numbering is computed once for each table of a model.
func (f *fleet) numbering(model string, table *api.RankTable) *numbering {
	if last, ok := f.numberings.Load(model); ok && last.(*numbering).table == table {
		return last.(*numbering)
	}
	n := &numbering{table, slices.Repeat([]int32{-1}, len(table.Ranks)), slices.Repeat([]int32{-1}, len(f.all))}
	for number, id := range table.Ranks {
		if t := f.targets[targetKey{string(id.Instance), id.Rank}]; t != nil {
			n.index[number], n.number[t.index] = t.index, int32(number)
		}
	}
	f.numberings.Store(model, n)
	return n
}

// scores is the index's response for a fleet. The zero value stands for no response.
type scores struct {
	*numbering
	runs []api.Run
}

func (s scores) known() bool { return s.numbering != nil }

// credits returns the value of each rank's cached tokens to the policy, by target.index. It
// reuses the memory of dst.
func (s scores) credits(dst []int32) []int32 {
	if !s.known() {
		return dst
	}
	dst = slices.Grow(dst[:0], len(s.number))[:len(s.number)]
	clear(dst)
	for _, run := range s.runs {
		credit := int32(min(float64(run.GPU)+hostCredit*float64(run.CPU-run.GPU)+diskCredit*float64(run.Disk-run.CPU), math.MaxInt32))
		for _, i := range s.index[run.First:run.End] {
			if i >= 0 {
				dst[i] = credit
			}
		}
	}
	return dst
}

// tokens returns what t holds in any tier.
func (s scores) tokens(t *target) int {
	number := int(s.number[t.index])
	i := sort.Search(len(s.runs), func(i int) bool { return s.runs[i].End > number })
	if i == len(s.runs) || s.runs[i].First > number {
		return 0
	}
	return int(s.runs[i].Disk)
}
