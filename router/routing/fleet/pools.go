package fleet

import (
	"slices"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
)

// A pool is registered as a worker without a serving URL, and has its own entry in the index's scores. An engine
// that uses a pool loads from it where the engine's own cached prefix ends. In a fleet without pools, a request
// runs none of this file.

// workerOfModel identifies a worker in the index, where the workers of two models may have the same ID.
type workerOfModel struct {
	model string
	id    api.ID
}

// assignPools gives each indexed target the pool that its registration names. If a model has exactly one pool, and
// none of its workers names a pool, all workers that state nothing are presumed to use that pool. A pool whose
// master is unreachable gets no users, although the index keeps its score for a while.
func (f *Fleet) assignPools(workers []api.Worker, group string) {
	stated := map[workerOfModel]api.ID{}
	named := map[string]bool{} // by model
	dead := map[workerOfModel]bool{}
	for _, w := range workers {
		if w.Group == group && w.IsPool() && hasStreamFault(w) {
			dead[workerOfModel{w.Model, w.Instance}] = true
		}
		if pool := w.Pool(); pool != "" && w.Group == group {
			stated[workerOfModel{w.Model, w.Instance}] = pool
			named[w.Model] = named[w.Model] || pool != api.NoPool
		}
	}
	f.poolOf = make([]int32, len(f.All))
	for _, t := range f.All {
		pools := f.pools[t.Model]
		pool := stated[workerOfModel{t.Model, api.ID(t.Worker)}]
		use := scheduler.NoPool
		switch {
		case t.Unindexed || pool == api.NoPool:
		case slices.Contains(pools, pool):
			use = scheduler.PoolNamed
		case named[t.Model]:
		case len(pools) == 1:
			use = scheduler.PoolPresumed
			pool = pools[0]
		case len(pools) > 1:
			f.PoolUnknown++
		}
		if use != scheduler.NoPool && !dead[workerOfModel{t.Model, pool}] {
			t.Pool = use
			t.PoolID = pool
			f.poolOf[t.Index] = int32(slices.Index(pools, pool))
		}
	}
}

func hasStreamFault(w api.Worker) bool {
	for _, l := range w.Listeners {
		if StreamFault(l) != "" {
			return true
		}
	}
	return false
}

// numberedPool is one of a model's pools in a rank table.
type numberedPool struct {
	numbers []int   // the numbers of the pool's ranks in the table
	users   []int32 // the Target.Index of each rank that uses the pool
}

// numberPools returns the model's pools in the order of Fleet.pools, or nil.
func (f *Fleet) numberPools(model string, table *api.RankTable) []numberedPool {
	ids := f.pools[model]
	if ids == nil {
		return nil
	}
	pools := make([]numberedPool, len(ids))
	for number, rank := range table.Ranks {
		if i := slices.Index(ids, rank.Instance); i >= 0 {
			pools[i].numbers = append(pools[i].numbers, number)
		}
	}
	for _, t := range f.All {
		if t.Model == model && t.Pool != scheduler.NoPool {
			p := &pools[f.poolOf[t.Index]]
			p.users = append(p.users, t.Index)
		}
	}
	return pools
}

// readPools returns what each pool holds of the prompt. It returns nil if no pool with users holds anything.
func (s Scores) readPools() (held []api.Tiers) {
	for i, pool := range s.pools {
		var tiers api.Tiers
		for _, number := range pool.numbers {
			tiers = continued(tiers, s.at(number))
		}
		if tiers.Disk == 0 || len(pool.users) == 0 {
			continue
		}
		if held == nil {
			held = make([]api.Tiers, len(s.pools))
		}
		held[i] = tiers
	}
	return held
}

// continued returns what an engine holds together with its pool. A pool never adds to the device tier, because the
// engine must first load the pool's tokens.
func continued(own, pool api.Tiers) api.Tiers {
	return api.Tiers{GPU: own.GPU, CPU: max(own.CPU, pool.CPU), Disk: max(own.Disk, pool.Disk)}
}

// Pooled reports whether a pool that some rank uses holds a part of the prompt.
func (s Scores) Pooled() bool { return s.pooled != nil }

// InPool returns the leading tokens that t's pool holds.
func (s Scores) InPool(t *scheduler.Target) int {
	if s.pooled == nil || t.Pool == scheduler.NoPool {
		return 0
	}
	return int(s.pooled[s.poolOf[t.Index]].Disk)
}

// Beyond extends the pools' scores for a prompt of which only the first queried tokens were scored. A pool that
// holds all of those tokens is assumed to hold the prompt up to end, in the same tier as the last of them.
func (s Scores) Beyond(queried, end int) Scores {
	s.pooled = slices.Clone(s.pooled)
	for i := range s.pooled {
		tiers := &s.pooled[i]
		if tiers.CPU >= uint64(queried) {
			tiers.CPU = max(tiers.CPU, uint64(end))
		}
		if tiers.Disk >= uint64(queried) {
			tiers.Disk = max(tiers.Disk, uint64(end))
		}
	}
	return s
}

// PoolCredits is Credits for what each rank holds together with its pool. The credit is 0 for a rank without a
// pool.
func (s Scores) PoolCredits(dst []scheduler.Credit) []scheduler.Credit {
	dst = s.noCredits(dst)
	for p, held := range s.pooled {
		alone := Value(held)
		for _, i := range s.pools[p].users {
			dst[i].Cached = alone
		}
		for _, run := range s.runs {
			together := Value(continued(run.Tiers, held))
			for _, i := range s.index[run.First:run.End] {
				if i >= 0 && dst[i].Cached > 0 && s.poolOf[i] == int32(p) {
					dst[i].Cached = together
				}
			}
		}
	}
	return dst
}

// engines returns how many ranks of a run belong to engines, as opposed to pools.
func (s Scores) engines(run api.Run) int {
	n := run.End - run.First
	for _, pool := range s.pools {
		for _, number := range pool.numbers {
			if run.First <= number && number < run.End {
				n--
			}
		}
	}
	return n
}
