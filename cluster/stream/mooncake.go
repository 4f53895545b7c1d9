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

const (
	// The inventories of a node may take 1/poolShare of its memory budget, which leaves enough to index their blocks.
	poolShare = 4
	// maxPoolBytes applies without a budget. It is enough for the most blocks that a slot can hold.
	maxPoolBytes = 2 << 30

	// poolDoubts are the doubts that only mooncakePool.doubts raises and ends.
	poolDoubts = catalog.DoubtPoolName | catalog.DoubtPoolAmbiguous | catalog.DoubtPoolKeys | catalog.DoubtPoolUnresolved |
		catalog.DoubtPoolEvictions | catalog.DoubtPoolUnlisted
)

// mooncakePool is the part of a slot that follows a Mooncake master. The slot passes it each batch (apply) and each
// tick, and it states the pool's doubts.
//
// The master's events name objects by hash, without tokens. They therefore go to a pool.Inventory instead of the
// interpreter. Healing adds a block to the index once the inventory has all its parts, and its tokens are known.
// A pool can hold millions of blocks, so all other work is done in pieces, between the events of the loop's streams.
//
// The slot of an engine has a nil *mooncakePool. The methods that allow a nil receiver say so.
type mooncakePool struct {
	sl         *slot // constant
	inv        *pool.Inventory
	ranks      rankPoll
	reload     *reload              // nil while no HTTP address of the master is known
	registered catalog.Registration // the latest one that followMasters has applied
	view       *catalog.View        // the latest one that followFleet has applied
	stated     catalog.Doubts       // the result of doubts at the latest review
	scheduled  bool                 // a timer will call work
	watching   bool                 // the timer of watchRecentBlocks is set
	withheld   bool                 // the status reports an earlier batch as acknowledged, because later ones are unresolved
}

// poolLimit returns the bytes that the inventories of all pools on this node may take.
func (m *Manager) poolLimit() int64 {
	if u := m.Usage(); u.Budget > 0 {
		return int64(u.Budget / poolShare)
	}
	return maxPoolBytes
}

// openPool gives a slot its mooncakePool.
func openPool(sl *slot) {
	l := sl.src.loop
	p := &mooncakePool{sl: sl, inv: pool.NewInventory(&l.m.pools), ranks: rankPoll{loop: l}}
	sl.pool = p
	p.followMasters()
	p.followFleet()
	p.restart()
}

// restart empties the inventory for a new or inherited incarnation, and requests the master's list of keys.
func (p *mooncakePool) restart() {
	l := p.sl.src.loop
	p.close()
	p.sl.heal.SetPool(p.inv, func() { l.tl.Post(p.work) })
	if p.reload != nil {
		p.reload.request()
	}
}

// close ends the requests to the master, and frees the inventory's memory. p may be nil.
func (p *mooncakePool) close() {
	if p == nil {
		return
	}
	p.inv.Clear(indexer.AllTiers)
	if p.reload != nil {
		p.reload.abandon()
	}
}

// hasMasterURL reports whether the slot is a pool's, and there is an HTTP address at which to ask for its keys.
// p may be nil.
func (p *mooncakePool) hasMasterURL() bool { return p != nil && p.reload != nil }

// canReload reports whether the slot is a pool's, and its master responds to requests for its keys. p may be nil.
func (p *mooncakePool) canReload() bool { return p != nil && p.reload.responds() }

// reloadInsteadOfClear is called when the slot has lost events. If the master's list of keys can correct the slot's
// blocks, it requests that list and returns true, and the slot keeps its incarnation. p may be nil.
func (p *mooncakePool) reloadInsteadOfClear() bool { return p != nil && p.reload.keepBlocks() }

// noteBatch records the sequence number of a batch, which may have no events. p may be nil.
func (p *mooncakePool) noteBatch(seq uint64) {
	if p.hasMasterURL() {
		p.reload.noteBatch(seq)
	}
}

// followFleet passes a changed catalog to the inventory, which needs the models' names and the running engines. If a
// name now fits whose objects the inventory has been skipping, only the master's list can supply them, so a reload is
// requested.
func (p *mooncakePool) followFleet() {
	view := p.sl.src.loop.m.view()
	if view == p.view {
		return
	}
	p.view = view
	p.ranks.follow(view, p.sl.Reg.Registration)
	lacked := p.inv.Lacks()
	p.inv.Follow(fleetOf(view, p.sl.Reg.Registration))
	if p.reload != nil && p.inv.Lacks() && !lacked {
		p.reload.request()
	}
}

// fleetOf returns what a view says about the pool with the registration own, the engines of its group, and the other
// models.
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

// withoutPoolWrites returns an engine's events without the stores that announce its writes to a pool. No removal ever
// follows such a store, and routers credit the pool's own score instead.
func withoutPoolWrites(b *event.Batch, counters *RankCounters) []event.Event {
	if len(b.Objects) == 0 {
		return b.Events
	}
	var own []event.Event
	from := 0
	for _, o := range b.Objects {
		if o.Written {
			own = append(own, b.Events[from:o.Event]...)
			from = o.Event + 1
			counters.Skipped[event.SkipNotLocal]++
		}
	}
	return append(own, b.Events[from:]...)
}

// apply writes one batch of the master to the slot.
func (p *mooncakePool) apply(b *event.Batch, now time.Time) {
	changed := p.inv.Changed()
	p.sl.Begin()
	p.applyEvents(b, now)
	p.sl.End()
	if p.inv.Changed() && !changed { // a new part or name can show that indexed blocks are not loadable
		p.work()
	}
	if p.sl.heal.HasCandidates() {
		p.schedule()
	}
}

// applyEvents applies the events of a batch in order. The store or removal of a pooled object goes to the inventory.
// Any other event goes to the interpreter, as an engine's would. A clear, and a store that has tokens, go to both.
func (p *mooncakePool) applyEvents(b *event.Batch, now time.Time) {
	sl := p.sl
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
			if !p.clearTenant(o.Tenant) {
				from++
				sl.N.Events[event.Cleared][Applied]++
			}
			interpret(i + 1)
		case ev.Kind == event.Cleared:
			interpret(i + 1)
			p.clear(ev.Tier)
		case !sl.src.mooncake && ev.Backend == "":
		case ev.Kind == event.Stored && !ev.Placeholder: // the store has tokens, so it needs no healing
			interpret(i + 1)
			p.applyObject(ev, &o, now)
		default:
			interpret(i)
			from++
			sl.N.Events[ev.Kind][p.applyObject(ev, &o, now)]++
		}
	}
	interpret(len(b.Events))
	p.inv.Decide()
	if p.inv.Contested() { // the engines' caches have probably changed too
		sl.heal.WantSurvey()
	}
}

// clear applies the master's clear of one tier, or of all tiers.
func (p *mooncakePool) clear(tier indexer.Tier) {
	p.inv.Clear(tier)
	p.reload.startOver()
}

// clearTenant removes a tenant's objects from the inventory. It reports whether blocks may have been indexed because of
// them, so that the slot must be cleared too.
func (p *mooncakePool) clearTenant(tenant string) bool {
	if tenant == pool.DefaultTenant {
		defer p.reload.startOver()
	}
	return p.inv.ClearTenant(tenant)
}

// applyObject applies the store or removal of an object. Normally the object's key names the block. If the key is
// missing or has an unknown form, the event's own hashes are used, if it has any.
func (p *mooncakePool) applyObject(ev *event.Event, o *event.Object, now time.Time) Result {
	inv := p.inv
	object := inv.Identify(o.Tenant, o.Key)
	bare := object.Verdict == pool.Unknown || object.Bare()
	switch {
	case bare && o.Hashed && len(ev.Hashes) > 0:
		for _, hash := range ev.Hashes {
			p.changeObject(ev, inv.Bare(o.Tenant, hash), now)
		}
	case object.Verdict != pool.Unknown:
		p.changeObject(ev, object, now)
	case ev.Kind == event.Stored:
		inv.NoteUnknown(o.Key, 1, now)
		return Rejected
	default:
		inv.NoteUnknown(o.Key, -1, now)
		return UnknownBlock
	}
	return Applied
}

// changeObject stores or removes an object in the inventory, and tells healing if its block may have gained or lost a
// tier.
func (p *mooncakePool) changeObject(ev *event.Event, o pool.Object, now time.Time) {
	inv := p.inv
	switch {
	case o.Verdict == pool.Known && ev.Kind == event.Removed:
		// While the choice changes, a block may still be claimed because of a name that no longer fits.
		if c := inv.Remove(o, ev.Tier); o.Fits() || c.After != c.Before || inv.Changed() && !p.awaitsList() {
			p.sl.heal.SyncPooled(o.Hash, c.After, p.removedTiers(c, ev.Tier), now)
		}
	case ev.Kind == event.Stored:
		c, ok := inv.Store(o, ev.Tier)
		if !ok || c.Displaced {
			inv.NoteRefused(now)
			p.sl.N.Uncredited++
		}
		if c.After != c.Before {
			p.sl.heal.SyncPooled(o.Hash, c.After, c.Before, now)
		}
	}
}

// removedTiers returns the tiers in which the index may have a block whose object is being removed. If the inventory
// had no tier for the block, the block may be inherited, or indexed under an earlier choice of the layout, and so be in
// any tier.
func (p *mooncakePool) removedTiers(c pool.Change, named indexer.Tier) indexer.TierMask {
	if c.Before == 0 && (p.reload != nil || p.inv.Changed()) {
		return indexer.AllTiers.Mask()
	}
	return c.Before | named.Mask()
}

// tick follows the catalog, sends the requests that are due, does a piece of work and reviews the doubts.
func (p *mooncakePool) tick(now time.Time) {
	p.followMasters()
	p.followFleet()
	p.ranks.tick(now, p.stated&catalog.DoubtPoolKeys != 0)
	p.inv.SetRanks(p.ranks.fewest())
	p.inv.Tick(now)
	if p.inv.Disputed() {
		p.sl.heal.WantSurvey()
	}
	if p.reload != nil {
		p.reload.tick(now)
	}
	p.work()
	p.reviewDoubts(now)
	if p.withheld {
		p.sl.src.markFlow()
	}
}

// awaitsList reports whether the inventory may lack blocks that the index has, as after a failover or during a reload.
// The index must not be corrected from the inventory meanwhile.
func (p *mooncakePool) awaitsList() bool {
	r := p.reload
	return p.sl.Inheriting() || r != nil && (r.pausesClaims() || r.awaitsList())
}

// doubts returns the reasons why the pool's scores may be wrong now. Each lasts exactly as long as its condition.
func (p *mooncakePool) doubts(now time.Time) catalog.Doubts {
	r := p.reload
	doubts := p.inv.Doubts()
	if p.sl.heal.Overdue(now) {
		doubts |= catalog.DoubtPoolUnresolved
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
	return doubts
}

// reviewDoubts replaces the pool's doubts among those of the slot.
func (p *mooncakePool) reviewDoubts(now time.Time) {
	sl := p.sl
	sl.Listed = p.reload.responds()
	p.inv.Unlisted = !sl.Listed
	doubts := p.doubts(now)
	// The inventory keeps the blocks that a memory limit has dropped from the index. Once no block is overdue, healing
	// has restored them all.
	if doubts&catalog.DoubtPoolUnresolved == 0 && !p.awaitsList() {
		sl.Doubts.Set(catalog.DoubtMemoryLimit, false)
	}
	if doubts != p.stated {
		p.stated = doubts
		sl.src.markDirty()
	}
	sl.Doubts.Set(doubts, true)
	sl.Doubts.Set(poolDoubts&^doubts, false)
}

// work does one piece of each pending job, and schedules the next piece if any is left. The jobs are:
//
//   - the stages of a reload;
//   - a review, which compares all rows of the inventory with the index after other parts or names have begun to count;
//   - adding the loadable blocks whose tokens healing has found.
func (p *mooncakePool) work() {
	sl := p.sl
	l := sl.src.loop
	if !p.mayWork() {
		return
	}
	now := l.tl.Now()
	p.inv.Decide()
	more := p.reload != nil && p.reload.work(now)
	paused := p.reload != nil && p.reload.pausesClaims() // the translator allows no stores while a reload scans it
	if !p.awaitsList() && p.inv.Reviewing() {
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
	p.updateReloading()
	p.watchRecentBlocks(now)
	if more {
		p.schedule()
	}
}

// mayWork reports whether the slot can write frames now.
func (p *mooncakePool) mayWork() bool {
	return p.sl.Phase == ingest.SlotActive && p.sl.Tr != nil && p.sl.src.hand.phase != transfer.Frozen
}

// schedule calls work after pieceEvery, unless a call is already scheduled.
func (p *mooncakePool) schedule() {
	if !p.scheduled {
		p.scheduled = true
		p.sl.src.loop.tl.AfterFunc(pieceEvery, func() {
			p.scheduled = false
			p.work()
		})
	}
}

// watchRecentBlocks sets a timer for the moment at which a new block will have waited too long for its tokens. The
// doubt pool_unresolved is then raised at once, because waiting for the next tick would exceed the staleness bound.
func (p *mooncakePool) watchRecentBlocks(now time.Time) {
	if p.watching {
		return
	}
	due := p.sl.heal.NextOverdue()
	if due.IsZero() {
		return
	}
	p.watching = true
	tl := p.sl.src.loop.tl
	tl.AfterFunc(max(pieceEvery, due.Sub(now)), func() {
		p.work()
		p.watching = false
		if p.mayWork() {
			p.reviewDoubts(tl.Now())
			p.sl.tickDoubts(tl.Now())
			p.watchRecentBlocks(tl.Now())
		}
	})
}

// updateReloading records whether the index may differ from the pool's loadable blocks because a reload or a review is
// unfinished. The rank then has the condition Gap, which marks responses.
func (p *mooncakePool) updateReloading() {
	sl := p.sl
	reloading := p.inv.Changed() && sl.Used && !sl.Inheriting() || p.reload != nil && p.reload.marks()
	if reloading != sl.Reloading {
		sl.Reloading = reloading
		sl.src.markDirty()
		sl.postCondition()
	}
}

// describe adds the pool's part to the status of a rank.
func (p *mooncakePool) describe(st *RankStatus, now time.Time) {
	warnings, unusable := p.inv.Warnings(now)
	st.Warnings = append(st.Warnings, warnings...)
	st.Unusable = cmp.Or(st.Unusable, unusable)
	st.Notes = append(st.Notes, p.inv.Notes()...)
	st.Translator.Bytes += p.inv.Bytes()
	st.Translator.HeapBytes += p.inv.Bytes()
	resolved := p.sl.heal.Resolved(st.Acknowledged, now)
	p.withheld = resolved < st.Acknowledged
	st.Acknowledged = resolved
	if p.reload != nil {
		p.reload.describe(st)
	} else if p.sl.Used {
		st.Warnings = append(st.Warnings, "evictions and lost events go unnoticed, so scores may be too high or too low; "+addPoolURL)
	}
	if !p.reload.responds() && st.Unresolved > 0 {
		st.Unhealed = "the pool's earlier keys are unknown, so these may continue a prompt that it had before; " + addPoolURL
	}
}
