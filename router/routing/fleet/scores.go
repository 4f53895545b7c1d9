package fleet

import (
	"math"
	"slices"
	"sort"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
)

// hostCredit and diskCredit are the values of a token in host memory and on disk, relative to one on the device.
// Such tokens are worth less because the engine must load them first.
const (
	hostCredit = 0.8
	diskCredit = 0.3
)

// Value turns a score by tier into the number of tokens that the policy does not charge for.
func Value(t api.Tiers) int32 {
	return int32(min(float64(t.GPU)+hostCredit*float64(t.CPU-t.GPU)+diskCredit*float64(t.Disk-t.CPU), math.MaxInt32))
}

// numbering translates between the rank numbers in the index's responses (its rank table) and the targets of a
// fleet. It is immutable.
type numbering struct {
	table  *api.RankTable
	index  []int32 // by number in the table: Target.Index, or -1
	number []int32 // by Target.Index: the number in the table, or -1
	pools  []numberedPool
	poolOf []int32 // see Fleet
}

// Scores translates a response of the index for this fleet. The numbering is cached, and computed again only when
// the model's rank table changes.
func (f *Fleet) Scores(model string, found *api.RankScores) Scores {
	s := Scores{numbering: f.numbering(model, found.Table), runs: found.Runs, prefixes: found.Prefixes}
	s.marked = found.Partial || found.Stale
	s.doubts = found.Doubts
	s.pooled = s.readPools()
	return s
}

func (f *Fleet) numbering(model string, table *api.RankTable) *numbering {
	if last, ok := f.numberings.Load(model); ok && last.(*numbering).table == table {
		return last.(*numbering)
	}
	n := &numbering{
		table:  table,
		index:  slices.Repeat([]int32{-1}, len(table.Ranks)),
		number: slices.Repeat([]int32{-1}, len(f.All)),
		pools:  f.numberPools(model, table),
		poolOf: f.poolOf,
	}
	for number, id := range table.Ranks {
		if t := f.targets[rankOfModel{model, scheduler.Key{Worker: string(id.Instance), Rank: id.Rank}}]; t != nil {
			n.index[number] = t.Index
			n.number[t.Index] = int32(number)
		}
	}
	f.numberings.Store(model, n)
	return n
}

// Scores is the index's response for a fleet. The zero value stands for no response.
type Scores struct {
	*numbering
	runs     []api.Run
	prefixes []api.Prefixes // of each run; may be nil
	pooled   []api.Tiers    // what each pool holds; see readPools
	marked   bool           // the index has marked the response as partial or stale
	doubts   []api.RankDoubt
}

// Doubt says in which directions a score may be wrong.
type Doubt struct {
	TooLow, TooHigh bool
	// SilentTier is kept apart from TooLow. The index has this doubt only from the routers' reports, so a router
	// must go on testing it instead of believing it.
	SilentTier bool
}

// DoubtOf returns the index's lasting doubt about t's own score.
func (s Scores) DoubtOf(t *scheduler.Target) Doubt { return s.doubtAt(int(s.number[t.Index]), Doubt{}) }

// DoubtOfPool is DoubtOf for t's pool.
func (s Scores) DoubtOfPool(t *scheduler.Target) (d Doubt) {
	if t.Pool == scheduler.NoPool || s.pools == nil {
		return d
	}
	for _, number := range s.pools[s.poolOf[t.Index]].numbers {
		d = s.doubtAt(number, d)
	}
	return d
}

// doubtAt adds the doubts about one rank of the table to d. The number is -1 for a rank that the table lacks.
func (s Scores) doubtAt(number int, d Doubt) Doubt {
	for i := range s.doubts {
		if found := &s.doubts[i]; found.All || number >= 0 && found.Has(number) {
			silent := found.Reason == api.DoubtSilentTier
			d.SilentTier = d.SilentTier || silent
			d.TooLow = d.TooLow || found.TooLow && !silent
			d.TooHigh = d.TooHigh || found.TooHigh
		}
	}
	return d
}

// MayBeLow reports whether the index says that t may hold more than its score.
func (s Scores) MayBeLow(t *scheduler.Target) bool { return s.marked || s.DoubtOf(t).TooLow }

// Known reports whether the index responded.
func (s Scores) Known() bool { return s.numbering != nil }

// Credits returns the value of each rank's cached tokens to the policy, by Target.Index. It
// reuses the memory of dst.
func (s Scores) Credits(dst []scheduler.Credit) []scheduler.Credit {
	dst = s.noCredits(dst)
	for n, run := range s.runs {
		var credit scheduler.Credit
		credit.Cached = Value(run.Tiers)
		credit.Held = int32(min(run.Disk, math.MaxInt32))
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

func (s Scores) noCredits(dst []scheduler.Credit) []scheduler.Credit {
	dst = slices.Grow(dst[:0], len(s.number))[:len(s.number)]
	clear(dst)
	return dst
}

// Of returns what t holds, without its pool.
func (s Scores) Of(t *scheduler.Target) api.Tiers { return s.at(int(s.number[t.Index])) }

func (s Scores) at(number int) api.Tiers {
	if run := s.runOf(number); run >= 0 {
		return s.runs[run].Tiers
	}
	return api.Tiers{}
}

// runOf returns the position of the run with a rank of the table, or -1.
func (s Scores) runOf(number int) int {
	i := sort.Search(len(s.runs), func(i int) bool { return s.runs[i].End > number })
	if i == len(s.runs) || s.runs[i].First > number {
		return -1
	}
	return i
}

// Best returns the longest prefix that any rank holds, in any tier or in its pool.
func (s Scores) Best() int {
	tokens := s.BestOwn()
	for _, held := range s.pooled {
		tokens = max(tokens, int(held.Disk))
	}
	return tokens
}

// BestOwn is Best without the pools.
func (s Scores) BestOwn() int { return int(s.OwnTiers().Disk) }

// OwnTiers returns the best score of any rank in each tier, without the pools.
func (s Scores) OwnTiers() (best api.Tiers) {
	for _, run := range s.runs {
		if s.engines(run) > 0 {
			best = api.Tiers{GPU: max(best.GPU, run.GPU), CPU: max(best.CPU, run.CPU), Disk: max(best.Disk, run.Disk)}
		}
	}
	return best
}

// Holders returns how many of the listed ranks hold a number of tokens, without their pools.
func (s Scores) Holders(tokens int) (ranks int) {
	for _, run := range s.runs {
		if int(run.Disk) >= tokens {
			ranks += s.engines(run)
		}
	}
	return ranks
}
