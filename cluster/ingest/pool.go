package ingest

import (
	"cmp"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/pool"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/engine"
)

// The slot of a Mooncake master passes its events to a pool.Inventory, and healing claims the loadable blocks.
// All other work on a pool is done in pieces, between the events of the loop's streams. reload.go has the master's list.

const (
	// The inventories of a node may take 1/poolShare of its memory budget, which leaves enough for the claims of their blocks.
	poolShare = 4
	// maxPoolBytes applies without a budget. It is enough for the most blocks that a slot can hold.
	maxPoolBytes = 2 << 30
)

// poolState is the part of a slot that only a pool has.
type poolState struct {
	inv       *pool.Inventory
	view      *catalog.View // that the inventory has followed
	scheduled bool          // workOnPool will run
	reload    *reload       // nil without a registered address
}

func (m *Manager) poolLimit() int64 {
	if u := m.Usage(); u.Budget > 0 {
		return int64(u.Budget / poolShare)
	}
	return maxPoolBytes
}

// openPool makes the slot a pool's.
func (sl *slot) openPool() {
	l := sl.src.loop
	sl.pool = &poolState{inv: pool.NewInventory(pool.Config{
		Model:     sl.Reg.Group.Model,
		KeyName:   sl.Reg.PoolModel,
		Parts:     int(sl.Reg.PoolParts),
		Room:      &l.m.pools,
		Displaces: sl.Reg.PoolURL == "",
	})}
	if sl.Reg.PoolURL != "" {
		sl.pool.reload = &reload{sl: sl, master: pool.Master{URL: sl.Reg.PoolURL, Transport: l.cfg.PoolTransport}}
		sl.Renumber()
	}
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

// followFleet tells the inventory which other models and engines there are.
func (sl *slot) followFleet() {
	view := sl.src.loop.m.view()
	if view == sl.pool.view {
		return
	}
	sl.pool.view = view
	own := sl.Reg.Group
	var f pool.Fleet
	for _, g := range view.Groups() {
		if g.Key.Model != own.Model {
			f.Models = append(f.Models, g.Key.Model)
		}
	}
	for _, w := range view.Workers() {
		r := &w.Ranks[0]
		f.HasEngines = f.HasEngines || r.Group == own && !r.IsPool() && r.Endpoint != sl.Reg.Endpoint
		if r.PoolModel != "" && r.Group.Model != own.Model {
			f.KeyNames = append(f.KeyNames, r.PoolModel)
		}
	}
	sl.pool.inv.Follow(f)
}

// isPooled reports whether a batch is a Mooncake master's, although its worker is not registered as a pool.
func isPooled(b *engine.Batch) bool {
	return slices.ContainsFunc(b.Objects, func(o engine.Object) bool { return b.Events[o.Event].Backend != "" })
}

// withoutPooled omits the stores with which an engine announces its writes to the pool that it names. No removal ever
// follows them, and routers credit the pool's own score.
func (sl *slot) withoutPooled(b *engine.Batch) []engine.Event {
	if len(b.Objects) == 0 || sl.Reg.Pool == "" || sl.Reg.Pool == catalog.NoPool {
		return b.Events
	}
	var own []engine.Event
	from := 0
	for _, o := range b.Objects {
		if o.Written {
			own = append(own, b.Events[from:o.Event]...)
			from = o.Event + 1
			sl.N.Skipped[engine.SkipNotLocal]++
		}
	}
	return append(own, b.Events[from:]...)
}

// applyToPool applies the events of a pool's batch. Those that are no pooled objects take the path of an engine's.
func (sl *slot) applyToPool(b *engine.Batch, now time.Time) {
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
		o := engine.Object{Hashed: true}
		if len(objects) > 0 && objects[0].Event == i {
			o = objects[0]
			objects = objects[1:]
		}
		switch {
		case ev.Kind == engine.Cleared:
			interpret(i + 1)
			sl.clearPool(ev.Tier)
		case !sl.src.mooncake && ev.Backend == "":
		case ev.Kind == engine.Stored && !ev.Placeholder: // it has tokens, so it needs no healing
			interpret(i + 1)
			sl.applyObject(ev, &o, now)
		default:
			interpret(i)
			from++
			sl.N.Events[ev.Kind][sl.applyObject(ev, &o, now)]++
		}
	}
	interpret(len(b.Events))
}

func (sl *slot) clearPool(tier indexer.Tier) {
	sl.pool.inv.Clear(tier)
	if r := sl.pool.reload; r != nil { // an open list may be older, and the clear may be one tenant's
		r.abandon()
		r.request()
	}
}

// applyObject applies the store or removal of an object. Its key names the block, or else the event's own hashes do.
func (sl *slot) applyObject(ev *engine.Event, o *engine.Object, now time.Time) Result {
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
	case ev.Kind == engine.Stored:
		inv.NoteUnknown(o.Key, 1, now)
		return Rejected
	default:
		inv.NoteUnknown(o.Key, -1, now)
		return UnknownBlock
	}
	return Applied
}

func (sl *slot) changeObject(ev *engine.Event, o pool.Object, now time.Time) {
	inv := sl.pool.inv
	switch {
	case o.Verdict == pool.Ignored:
	case o.Verdict == pool.Tracked && ev.Kind == engine.Removed:
		c := inv.Remove(o, ev.Tier)
		sl.heal.SyncPooled(o.Hash, c.After, sl.removedTiers(c, ev.Tier))
	case ev.Kind == engine.Stored:
		c, ok := inv.Store(o, ev.Tier)
		if !ok || c.Displaced {
			inv.NoteRefused(now)
			sl.N.Uncredited++
		}
		if c.After != c.Before {
			sl.heal.SyncPooled(o.Hash, c.After, c.Before)
		}
	}
}

// removedTiers returns the tiers that a removal may take from a block's claim. The inventory does not know the tiers
// of an inherited block.
func (sl *slot) removedTiers(c pool.Change, named indexer.Tier) indexer.TierMask {
	if c.Before == 0 && sl.pool.reload != nil {
		return indexer.AllTiers.Mask()
	}
	return c.Before | named.Mask()
}

// tickPool drives the pool's timeouts and its work.
func (sl *slot) tickPool(now time.Time) {
	p := sl.pool
	sl.followFleet()
	p.inv.Tick(now)
	if p.reload != nil {
		p.reload.tick(now)
	}
	sl.workOnPool()
}

// workOnPool does one piece of the pool's work, and schedules the next.
func (sl *slot) workOnPool() {
	p := sl.pool
	l := sl.src.loop
	if sl.Phase != transfer.Active || sl.Tr == nil || sl.src.hand.phase == transfer.Frozen {
		return
	}
	now := l.tl.Now()
	more := p.reload != nil && p.reload.work(now)
	// The inventory may lack blocks that the slot has, and the translator's scan allows no stores.
	paused := p.reload != nil && p.reload.pausesClaims()
	reviews := !paused && !sl.Inheriting() && (p.reload == nil || !p.reload.awaitsList())
	if reviews && p.inv.Reviewing() {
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
	if more && !p.scheduled {
		p.scheduled = true
		l.tl.AfterFunc(pieceEvery, func() {
			p.scheduled = false
			sl.workOnPool()
		})
	}
}

// markPool records whether the slot's claims may differ from the pool's loadable blocks.
func (sl *slot) markPool() {
	p := sl.pool
	reloading := p.inv.Changed() && sl.Used && !sl.Inheriting() || p.reload != nil && p.reload.marks()
	if reloading != sl.Reloading {
		sl.Reloading = reloading
		sl.src.markDirty()
		sl.postStanding()
	}
}

// describePool adds the pool's part to the status of a rank.
func (sl *slot) describePool(st *RankStatus, now time.Time) {
	p := sl.pool
	warnings, unusable := p.inv.Warnings(p.reload != nil, now)
	st.Warnings = append(st.Warnings, warnings...)
	st.Unusable = cmp.Or(st.Unusable, unusable)
	st.Notes = append(st.Notes, p.inv.Notes()...)
	st.Translator.Bytes += p.inv.Bytes()
	st.Translator.HeapBytes += p.inv.Bytes()
	if p.reload != nil {
		p.reload.describe(st)
	}
}
