package budget

import (
	"context"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

const (
	// dropMargin is the share of its limit that a full node frees besides the excess. Each round of dropping
	// scans the caches, so the margin bounds the work per dropped block.
	dropMargin = 0.02
	// fastestGrowth is an upper bound of the bytes by which a node grows per second. The Keeper takes the next
	// sample before that growth would use up the budget.
	fastestGrowth        = 4 << 30
	minPeriod, maxPeriod = 20 * time.Millisecond, time.Second
	// LimitPeriod is the longest period while the index has a limit of its own.
	LimitPeriod = 250 * time.Millisecond
)

// Keeper measures a node's memory, and frees some when the node is over a limit. One goroutine uses it.
type Keeper struct {
	Process    Process // nil = no budget
	IndexLimit uint64
	Index      func() indexer.Stats
	Ingest     func() (bytes uint64)
	Publish    func(Usage)
	// Economize frees what costs no blocks, and Drop has blocks dropped. Both wait for their effect.
	Economize func(context.Context)
	Drop      func(context.Context, Excess)

	level Level
	// The highest Needed, and the most bytes of blocks, since Needed last rose above dropTarget.
	peakNeeded, peakBlocks uint64
}

// Run keeps the node within its limits until ctx is done.
func (k *Keeper) Run(ctx context.Context) {
	for {
		longest := period(k.step(ctx))
		if longest == maxPeriod {
			longest = time.Until(time.Now().Truncate(longest).Add(longest)) // with the node's other periodic work
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(longest):
		}
	}
}

func period(u Usage) time.Duration {
	if u.Budget == 0 {
		return LimitPeriod
	}
	longest := maxPeriod
	if u.IndexLimit > 0 {
		longest = LimitPeriod
	}
	free := ratio(u.Budget-min(u.Budget, u.Needed), fastestGrowth)
	return min(max(time.Duration(min(free, maxPeriod.Seconds())*float64(time.Second)), minPeriod), longest)
}

// step gives up the cheapest memory first, and measures again before it has blocks dropped.
func (k *Keeper) step(ctx context.Context) Usage {
	was := k.level
	u, index := k.sample()
	overBudget := u.Needed > u.Usable() && u.blocksMatter()
	if !overBudget && index.WantShed == 0 && k.level <= was {
		return u
	}
	k.Economize(ctx)
	if overBudget {
		k.Process.Reclaim()
	}
	u, index = k.sample()
	e := Excess{Held: slices.Max(index.Held[:])}
	if index.WantShed > 0 {
		e.Share = min(1, index.ShedShare()+dropMargin)
	}
	if overBudget && u.Needed > u.dropTarget() {
		// The excess may not be due to blocks, so one round drops at most half of them.
		e.Share, e.OfProcess = max(e.Share, min(0.5, ratio(u.Needed-u.dropTarget(), u.blocks()))), true
	}
	if e.Share > 0 {
		k.Drop(ctx, e)
	}
	return u
}

func (u Usage) blocks() uint64     { return u.Index + u.Ingest }
func (u Usage) dropTarget() uint64 { return uint64(float64(u.Usable()) * (1 - dropMargin)) }

// blocksMatter is false if dropping all blocks would free too little to save the process.
func (u Usage) blocksMatter() bool { return u.blocks() > u.Budget/8 }

func (k *Keeper) sample() (Usage, indexer.Stats) {
	index := k.Index()
	u := Usage{Index: index.UsedBytes(), IndexLimit: k.IndexLimit, Ingest: k.Ingest()}
	if k.Process != nil {
		u.Budget, u.Needed = k.Process.Memory()
		u.Needed -= k.reusable(u, index.LiveBytes()+u.Ingest)
	}
	k.level = u.Level()
	k.Publish(u)
	return u, index
}

// reusable returns the bytes that dropped blocks have freed within pages that stay resident. New blocks use those
// first. Without this credit, a node would drop scattered blocks until whole pages became free.
func (k *Keeper) reusable(u Usage, blocks uint64) uint64 {
	if u.Needed <= u.dropTarget() {
		k.peakNeeded, k.peakBlocks = 0, 0
		return 0
	}
	k.peakNeeded, k.peakBlocks = max(k.peakNeeded, u.Needed), max(k.peakBlocks, blocks)
	freed, returned := k.peakBlocks-blocks, k.peakNeeded-u.Needed
	return min(freed-min(freed, returned), (u.Budget-u.Usable())/3)
}
