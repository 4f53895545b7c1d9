package stream

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/indexer/ingest/pool"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// The slot of a Mooncake master passes its events to a pool.Inventory, and healing claims the loadable blocks.
// All other work on a pool is done in pieces, between the events of the loop's streams. reload.go has the
// master's list, and masters.go finds the master.

const (
	// The inventories of a node may take 1/poolShare of its memory budget, which leaves enough for the claims of their blocks.
	poolShare = 4
	// maxPoolBytes applies without a budget. It is enough for the most blocks that a slot can hold.
	maxPoolBytes = 2 << 30

	poolDoubts = catalog.DoubtPoolName | catalog.DoubtPoolAmbiguous | catalog.DoubtPoolKeys | catalog.DoubtPoolUnresolved |
		catalog.DoubtPoolEvictions | catalog.DoubtPoolUnlisted
)

// poolState is the part of a slot that only a pool has.
type poolState struct {
	inv        *pool.Inventory
	registered catalog.Registration // that followMasters has applied
	view       *catalog.View        // that the inventory has followed
	doubts     catalog.Doubts       // as of the latest tick
	scheduled  bool                 // workOnPool will run
	watching   bool                 // the timer of watchRecentBlocks is set
	withheld   bool                 // the status has an earlier batch than the acknowledged one
	ranks      rankPoll
	reload     *reload // nil without an address to try
}

func (m *Manager) poolLimit() int64 {
	if u := m.Usage(); u.Budget > 0 {
		return int64(u.Budget / poolShare)
	}
	return maxPoolBytes
}

// openPool makes the slot a pool's.
func (sl *slot) openPool() {
	sl.pool = &poolState{inv: pool.NewInventory(&sl.src.loop.m.pools), ranks: rankPoll{loop: sl.src.loop}}
	sl.followMasters()
	sl.followFleet()
	sl.restartPool()
}

// restartPool empties the inventory for a new or inherited incarnation.
func (sl *slot) restartPool() {
	p := sl.pool
	l := sl.src.loop
	sl.closePool()
	sl.heal.SetPool(p.inv, func() { l.tl.Post(sl.workOnPool) })
	if p.reload != nil {
		p.reload.request()
	}
}

// closePool ends the pool's requests and frees its memory. The slot need not be a pool's.
func (sl *slot) closePool() {
	if p := sl.pool; p != nil {
		p.inv.Clear(indexer.AllTiers)
		if p.reload != nil {
			p.reload.abandon()
		}
	}
}

// followFleet tells the inventory which names the catalog has, and which engines.
func (sl *slot) followFleet() {
	p := sl.pool
	view := sl.src.loop.m.view()
	if view == p.view {
		return
	}
	p.view = view
	p.ranks.follow(view, sl.Reg.Registration)
	lacked := p.inv.Lacks()
	p.inv.Follow(fleetOf(view, sl.Reg.Registration))
	if p.reload != nil && p.inv.Lacks() && !lacked {
		p.reload.request()
	}
}

func fleetOf(view *catalog.View, own catalog.Registration) pool.Fleet {
	if w, ok := view.Worker(own.Worker); ok { // the slot may not have followed this view yet
		if i := slices.IndexFunc(w.Ranks, func(r catalog.Rank) bool { return r.Rank == own.Rank }); i >= 0 {
			own = w.Ranks[i].Registration
		}
	}
	ours := map[string]bool{own.Group.Model: true}
	theirs := map[string]bool{}
	f := pool.Fleet{KeyName: own.PoolModel, Parts: int(own.PoolParts)}
	for _, w := range view.Workers() {
		for i := range w.Ranks {
			switch r := &w.Ranks[i]; {
			case r.Group.Model != own.Group.Model:
				theirs[r.Group.Model] = true
				theirs[r.ModelPath] = true
			case r.Group == own.Group && !r.IsPool() && r.Endpoint != own.Endpoint:
				ours[r.ModelPath] = true
				if r.Condition != catalog.Dead {
					f.Engines = append(f.Engines, r.Incarnation)
				}
			}
		}
	}
	delete(ours, "")
	delete(theirs, "")
	f.Own = slices.Sorted(maps.Keys(ours))
	f.Others = slices.Sorted(maps.Keys(theirs))
	return f
}

// isPooled reports whether a batch is a Mooncake master's, although its worker is not registered as a pool.
func isPooled(b *event.Batch) bool {
	return slices.ContainsFunc(b.Objects, func(o event.Object) bool { return b.Events[o.Event].Backend != "" })
}

// withoutWritten omits the stores with which an engine announces its writes to a pool. No removal ever follows them,
// and routers credit the pool's own score.
func (sl *slot) withoutWritten(b *event.Batch) []event.Event {
	if len(b.Objects) == 0 {
		return b.Events
	}
	var own []event.Event
	from := 0
	for _, o := range b.Objects {
		if o.Written {
			own = append(own, b.Events[from:o.Event]...)
			from = o.Event + 1
			sl.N.Skipped[event.SkipNotLocal]++
		}
	}
	return append(own, b.Events[from:]...)
}

// applyToPool applies the events of a pool's batch. Those that are no pooled objects take the path of an engine's.
func (sl *slot) applyToPool(b *event.Batch, now time.Time) {
	objects := b.Objects
	from := 0 // the first event that has not been applied
	interpret := func(to int) {
		if from < to {
			sl.announce(sl.events.Apply(b.Events[from:to], now), now)
		}
		from = to
	}
	for i := range b.Events {
		ev := &b.Events[i]
		o := event.Object{Hashed: true}
		if len(objects) > 0 && objects[0].Event == i {
			o = objects[0]
			objects = objects[1:]
		}
		switch {
		case ev.Kind == event.Cleared && o.Tenant != "" && ev.Tier == indexer.AllTiers:
			interpret(i)
			if !sl.clearTenant(o.Tenant) {
				from++
				sl.N.Events[event.Cleared][Applied]++
			}
			interpret(i + 1)
		case ev.Kind == event.Cleared:
			interpret(i + 1)
			sl.clearPool(ev.Tier)
		case !sl.src.mooncake && ev.Backend == "":
		case ev.Kind == event.Stored && !ev.Placeholder: // it has tokens, so it needs no healing
			interpret(i + 1)
			sl.applyObject(ev, &o, now)
		default:
			interpret(i)
			from++
			sl.N.Events[ev.Kind][sl.applyObject(ev, &o, now)]++
		}
	}
	interpret(len(b.Events))
	sl.pool.inv.Decide()
	if sl.pool.inv.Contested() { // the engines' caches have probably changed too
		sl.heal.WantSurvey()
	}
}

func (sl *slot) clearPool(tier indexer.Tier) {
	sl.pool.inv.Clear(tier)
	sl.pool.reload.startOver()
}

// clearTenant reports whether the slot's claims must be cleared too.
func (sl *slot) clearTenant(tenant string) bool {
	if tenant == pool.DefaultTenant {
		defer sl.pool.reload.startOver()
	}
	return sl.pool.inv.ClearTenant(tenant)
}

// applyObject applies the store or removal of an object. Its key names the block, or else the event's own hashes do.
func (sl *slot) applyObject(ev *event.Event, o *event.Object, now time.Time) Result {
	inv := sl.pool.inv
	object := inv.Identify(o.Tenant, o.Key)
	bare := object.Verdict == pool.Unknown || object.Bare()
	switch {
	case bare && o.Hashed && len(ev.Hashes) > 0:
		for _, hash := range ev.Hashes {
			sl.changeObject(ev, inv.Bare(o.Tenant, hash), now)
		}
	case object.Verdict != pool.Unknown:
		sl.changeObject(ev, object, now)
	case ev.Kind == event.Stored:
		inv.NoteUnknown(o.Key, 1, now)
		return Rejected
	default:
		inv.NoteUnknown(o.Key, -1, now)
		return UnknownBlock
	}
	return Applied
}

func (sl *slot) changeObject(ev *event.Event, o pool.Object, now time.Time) {
	inv := sl.pool.inv
	switch {
	case o.Verdict == pool.Known && ev.Kind == event.Removed:
		// While the choice changes, a block may still be claimed because of a name that no longer fits.
		if c := inv.Remove(o, ev.Tier); o.Fits() || c.After != c.Before || inv.Changed() && !sl.awaitsList() {
			sl.heal.SyncPooled(o.Hash, c.After, sl.removedTiers(c, ev.Tier), now)
		}
	case ev.Kind == event.Stored:
		c, ok := inv.Store(o, ev.Tier)
		if !ok || c.Displaced {
			inv.NoteRefused(now)
			sl.N.Uncredited++
		}
		if c.After != c.Before {
			sl.heal.SyncPooled(o.Hash, c.After, c.Before, now)
		}
	}
}

// removedTiers returns the tiers that a removal may take from a block's claim. The inventory does not know the tiers
// of an inherited block, or those of an earlier choice.
func (sl *slot) removedTiers(c pool.Change, named indexer.Tier) indexer.TierMask {
	if c.Before == 0 && (sl.pool.reload != nil || sl.pool.inv.Changed()) {
		return indexer.AllTiers.Mask()
	}
	return c.Before | named.Mask()
}

// tickPool drives the pool's timeouts and its work.
func (sl *slot) tickPool(now time.Time) {
	p := sl.pool
	sl.followMasters()
	sl.followFleet()
	p.ranks.tick(now)
	p.inv.SetRanks(p.ranks.fewest())
	p.inv.Tick(now)
	if p.inv.Disputed() {
		sl.heal.WantSurvey()
	}
	if p.reload != nil {
		p.reload.tick(now)
	}
	sl.workOnPool()
	sl.reviewPoolDoubts(now)
	if p.withheld {
		sl.src.markFlow()
	}
}

// awaitsList reports whether the inventory may lack blocks that the slot has claimed.
func (sl *slot) awaitsList() bool {
	r := sl.pool.reload
	return sl.Inheriting() || r != nil && (r.pausesClaims() || r.awaitsList())
}

// reviewPoolDoubts states the doubts of a pool. Each holds exactly as long as its condition.
func (sl *slot) reviewPoolDoubts(now time.Time) {
	p := sl.pool
	r := p.reload
	sl.Listed = r.responds()
	p.inv.Unlisted = !sl.Listed
	doubts := p.inv.Doubts()
	if sl.heal.Overdue(now) {
		doubts |= catalog.DoubtPoolUnresolved
	} else if !sl.awaitsList() { // the inventory keeps the dropped blocks, and all are claimed again
		sl.Doubts.Set(catalog.DoubtMemoryLimit, false)
	}
	if p.inv.Families()&pool.SGLang != 0 && p.ranks.awaitsFirstResponse() {
		doubts |= catalog.DoubtPoolAmbiguous
	}
	if r == nil || r.unwatched() {
		doubts |= catalog.DoubtPoolUnlisted
	}
	if r != nil && r.evictions != noEvictions {
		doubts |= catalog.DoubtPoolEvictions
	}
	if doubts != p.doubts {
		p.doubts = doubts
		sl.src.markDirty()
	}
	sl.Doubts.Set(doubts, true)
	sl.Doubts.Set(poolDoubts&^doubts, false)
}

// workOnPool does one piece of the pool's work, and schedules the next.
func (sl *slot) workOnPool() {
	p := sl.pool
	l := sl.src.loop
	if !sl.mayWorkOnPool() {
		return
	}
	now := l.tl.Now()
	p.inv.Decide()
	more := p.reload != nil && p.reload.work(now)
	paused := p.reload != nil && p.reload.pausesClaims() // the translator's scan allows no stores
	if !sl.awaitsList() && p.inv.Reviewing() {
		changed := p.inv.Changed()
		sl.BeginSynthetic()
		sl.heal.ReviewPooled(pieceSteps)
		sl.Flush()
		more = more || p.inv.Reviewing()
		if changed && !p.inv.Changed() {
			sl.heal.BeginSurvey(now)
		}
	}
	more = sl.heal.ClaimPooled(pieceSteps, !paused && sl.heal.MayClaimPooled(now)) || more
	sl.markPool()
	sl.watchRecentBlocks(now)
	if more {
		sl.schedulePool()
	}
}

func (sl *slot) mayWorkOnPool() bool {
	return sl.Phase == ingest.SlotActive && sl.Tr != nil && sl.src.hand.phase != transfer.Frozen
}

func (sl *slot) schedulePool() {
	if p := sl.pool; !p.scheduled {
		p.scheduled = true
		sl.src.loop.tl.AfterFunc(pieceEvery, func() {
			p.scheduled = false
			sl.workOnPool()
		})
	}
}

// watchRecentBlocks raises the doubt as soon as a block is overdue. The next tick would exceed the bound on staleness.
func (sl *slot) watchRecentBlocks(now time.Time) {
	p := sl.pool
	if p.watching {
		return
	}
	due := sl.heal.NextOverdue()
	if due.IsZero() {
		return
	}
	p.watching = true
	tl := sl.src.loop.tl
	tl.AfterFunc(max(pieceEvery, due.Sub(now)), func() {
		sl.workOnPool()
		p.watching = false
		if sl.mayWorkOnPool() {
			sl.reviewPoolDoubts(tl.Now())
			sl.tickDoubts(tl.Now())
			sl.watchRecentBlocks(tl.Now())
		}
	})
}

// markPool records whether the slot's claims may differ from the pool's loadable blocks.
func (sl *slot) markPool() {
	p := sl.pool
	reloading := p.inv.Changed() && sl.Used && !sl.Inheriting() || p.reload != nil && p.reload.marks()
	if reloading != sl.Reloading {
		sl.Reloading = reloading
		sl.src.markDirty()
		sl.postCondition()
	}
}

// describePool adds the pool's part to the status of a rank.
func (sl *slot) describePool(st *RankStatus, now time.Time) {
	p := sl.pool
	warnings, unusable := p.inv.Warnings(now)
	st.Warnings = append(st.Warnings, warnings...)
	st.Unusable = cmp.Or(st.Unusable, unusable)
	st.Notes = append(st.Notes, p.inv.Notes()...)
	st.Translator.Bytes += p.inv.Bytes()
	st.Translator.HeapBytes += p.inv.Bytes()
	resolved := sl.heal.Resolved(st.Acknowledged, now)
	p.withheld = resolved < st.Acknowledged
	st.Acknowledged = resolved
	if p.reload != nil {
		p.reload.describe(st)
	} else if sl.Used {
		st.Warnings = append(st.Warnings, "evictions and lost events go unnoticed, so scores may be too high or too low; "+addPoolURL)
	}
	if !p.reload.responds() && st.Unresolved > 0 {
		st.Unhealed = "the pool's earlier keys are unknown, so these may continue a prompt that it had before; " + addPoolURL
	}
}
