package ingest

import (
	"maps"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// An engine can load other weights under the name of a LoRA adapter. It keeps the old blocks, but no request can reuse
// them, so the index must stop counting them. The events do not name the weights. A reload has two signs:
//
//   - A first block that is indexed gets a new engine hash. That proves other weights. It does not tell when they were
//     loaded, so some of the indexed blocks may already belong to the new weights.
//   - The lora_id rises. vLLM has then unloaded and loaded the name, so all indexed blocks are older. They stay valid
//     if the weights are the same, which a store that continues one of those blocks proves.
//
// A new hash discards the adapter's blocks. The rank is then in doubt, unless a higher lora_id has shown which blocks
// are the older ones.
//
// After a higher lora_id alone, the blocks still count, under a doubt. vLLM unloads adapters routinely, and discarding
// would cost an adapter its whole cache each time. If the weights did change, the first request that the wrong score
// attracts brings a new hash.
//
// SGLang sends no lora_id, and a second extra_key changes the hashes just as a reload does. But SGLang ends an
// adapter's requests before it unloads the adapter, so each later device store is valid, and heals its prefix.

const (
	// maxAdapters limits the names that a slot remembers.
	maxAdapters = 1 << 12
	// oldRequestsFor is how long requests that began before a reload are expected to store blocks. Their stores must be
	// refused for as long as healing could otherwise bring their discarded prefixes back.
	oldRequestsFor = HealFor
	// salvageGap is the least time between two dumps for one adapter. Under SGLang, every new extra_key looks like a
	// reload.
	salvageGap = 2 * SalvageTimeout
)

// adapter has what the engine's stores have shown about one adapter name.
type adapter struct {
	id         int64           // the highest lora_id; 0 = the engine sends none
	oldID      int64           // the highest lora_id whose blocks were discarded
	oldRoots   map[uint64]bool // the first blocks that were discarded without a new lora_id
	signAt     time.Time       // when blocks were last discarded
	salvagedAt time.Time       // when the chains were last salvaged for an engine without lora_ids
	// earlier has the blocks from before the highest lora_id, until a store shows whether they are valid. earlierRoots
	// has those of them that begin a prompt.
	earlier      map[uint64]bool
	earlierRoots []uint64
}

// admitAdapter checks a store under an adapter for the signs of a reload. It returns false if the store belongs to
// weights that were replaced, and so must not be indexed.
func (sl *Interpreter) admitAdapter(ev *event.Event, st *translate.Store, now time.Time) bool {
	if ev.LoraName == "" || len(ev.Tokens) == 0 || len(ev.Hashes) == 0 || st.Placeholder {
		return true
	}
	a := sl.adapterOf(ev)
	newRequest := ev.Tier == indexer.Device && !ev.HasParent && now.Sub(a.signAt) >= oldRequestsFor
	if newRequest && ev.LoraID > 0 && ev.LoraID <= a.oldID { // another front end of the engine numbers its adapters differently
		a.oldID = 0
		sl.Doubts.Raise(catalog.DoubtAdapterReloaded, indexer.AllTiers.Mask())
	}
	switch {
	case ev.LoraID > 0 && ev.LoraID <= a.oldID:
		return false
	case a.oldRoots != nil && ev.LoraID <= a.id && sl.continuesOldRequest(a, ev, now):
		sl.Doubts.Raise(catalog.DoubtAdapterReloaded, ev.Tier.Mask())
		return false
	case ev.Tier == indexer.Device && mayHashPath(ev):
		sl.findReload(a, ev, st, now)
	}
	if a.earlier != nil && ev.LoraID < a.id {
		sl.addEarlier(a, ev)
	}
	return true
}

// mayHashPath reports whether the engine's hashes may cover the path of an adapter's weights, so that a new hash shows
// a reload. That is false for an old vLLM, which sends a lora_id but names no cache group. It reuses an adapter's
// blocks after any reload, and may omit salts and images, which also change hashes.
func mayHashPath(ev *event.Event) bool { return ev.LoraID == 0 || ev.Group >= 0 }

// adapterOf returns the state of the event's adapter. At maxAdapters names, all earlier ones are forgotten.
func (sl *Interpreter) adapterOf(ev *event.Event) *adapter {
	a := sl.adapters[ev.LoraName]
	if a == nil {
		if sl.adapters == nil || len(sl.adapters) == maxAdapters {
			sl.adapters = map[string]*adapter{}
		}
		a = &adapter{id: ev.LoraID}
		sl.adapters[ev.LoraName] = a
	}
	return a
}

// continuesOldRequest reports whether a store may still have the old weights, after a reload that did not change the
// lora_id. That is so if its parent is unknown, or if it stores a discarded first block again. After oldRequestsFor,
// such a device store more likely means that the old weights were loaded again.
func (sl *Interpreter) continuesOldRequest(a *adapter, ev *event.Event, now time.Time) bool {
	if ev.LoraID == 0 && ev.Tier == indexer.Device {
		return false
	}
	recent := now.Sub(a.signAt) < oldRequestsFor
	if ev.HasParent {
		return recent && sl.Tr.Lookup(ev.Parent) == translate.HashUnknown
	}
	return a.oldRoots[ev.Hashes[0]] && (recent || ev.Tier != indexer.Device)
}

// findReload checks whether a device store shows that its LoRA adapter was reloaded. If an indexed first block gets a
// new engine hash, the weights have changed, and the adapter's older blocks are discarded. If only the lora_id rises,
// those blocks keep counting, but the rank reports DoubtAdapterUnproved. A store under the highest lora_id that repeats
// or continues one of those blocks proves that the weights are the same, and ends the doubt about that adapter.
func (sl *Interpreter) findReload(a *adapter, ev *event.Event, st *translate.Store, now time.Time) {
	newHash := !ev.HasParent && sl.Tr.Supersedes(*st)
	newID := a.id > 0 && ev.LoraID > a.id
	a.id = max(a.id, ev.LoraID)
	reused := ev.Hashes[0]
	if ev.HasParent {
		reused = ev.Parent
	}
	if ev.LoraID == a.id && a.earlier[reused] {
		sl.settleAdapter(ev.LoraName)
	}
	switch {
	case newHash && newID:
		blocks, _ := sl.Tr.AdapterBlocks(ev.LoraName)
		sl.discardEarlier(a, ev.LoraName, blocks, now)
	case newHash && a.earlier != nil:
		sl.discardEarlier(a, ev.LoraName, slices.Sorted(maps.Keys(a.earlier)), now)
	case newHash:
		sl.discardAdapter(a, ev, now)
	case newID && sl.Tr.Lookup(reused) != translate.HashHeld:
		sl.keepEarlier(a, ev.LoraName)
	}
}

// keepEarlier handles a higher lora_id without a new hash: the adapter's indexed blocks keep counting, under a doubt. A
// proof for one of those blocks will count for all. The blocks of a still earlier load, which got no proof during the
// whole load after it, must not share in that proof, and are discarded.
func (sl *Interpreter) keepEarlier(a *adapter, lora string) {
	if a.earlier != nil {
		sl.Heal.Discard(slices.Sorted(maps.Keys(a.earlier)))
		sl.Doubts.Raise(catalog.DoubtAdapterReloaded, indexer.AllTiers.Mask())
		sl.settleAdapter(lora)
	}
	blocks, roots := sl.Tr.AdapterBlocks(lora)
	if len(roots) == 0 {
		return
	}
	a.earlier = make(map[uint64]bool, len(blocks))
	for _, h := range blocks {
		a.earlier[h] = true
	}
	a.earlierRoots = roots
	if sl.unproved == nil {
		sl.unproved = map[string]*adapter{}
	}
	sl.unproved[lora] = a
	sl.updateUnprovedDoubt()
}

// updateUnprovedDoubt sets DoubtAdapterUnproved while blocks that may belong to replaced weights still count, and
// withdraws it otherwise.
func (sl *Interpreter) updateUnprovedDoubt() {
	if len(sl.unproved) > 0 || sl.Heal.Discarding() {
		sl.Doubts.Set(catalog.DoubtAdapterUnproved, true)
	} else {
		sl.Doubts.Withdraw(catalog.DoubtAdapterUnproved)
	}
}

// addEarlier adds a store's blocks to adapter.earlier. The store has a lower lora_id, so its request began before the
// reload.
func (sl *Interpreter) addEarlier(a *adapter, ev *event.Event) {
	if uint64(len(a.earlier)) > 2*sl.Tr.Size(nil) {
		maps.DeleteFunc(a.earlier, func(h uint64, _ bool) bool { return sl.gone(h) })
		a.earlierRoots = slices.DeleteFunc(a.earlierRoots, sl.gone)
	}
	if !ev.HasParent && !a.earlier[ev.Hashes[0]] {
		a.earlierRoots = append(a.earlierRoots, ev.Hashes[0])
	}
	for _, h := range ev.Hashes {
		a.earlier[h] = true
	}
}

func (sl *Interpreter) gone(h uint64) bool { return sl.Tr.Lookup(h) != translate.HashHeld }

// reviewAdapters ends the doubt about an adapter's earlier blocks once all their first blocks are evicted, because no
// prompt can then reach the others.
func (sl *Interpreter) reviewAdapters() {
	for lora, a := range sl.unproved {
		for len(a.earlierRoots) > 0 && sl.gone(a.earlierRoots[0]) {
			a.earlierRoots = a.earlierRoots[1:]
		}
		if len(a.earlierRoots) == 0 {
			sl.settleAdapter(lora)
		}
	}
	sl.updateUnprovedDoubt()
}

// settleAdapter ends the doubt about an adapter's earlier blocks, which have proved to be valid or are gone.
func (sl *Interpreter) settleAdapter(lora string) {
	if a := sl.unproved[lora]; a != nil {
		a.earlier = nil
		a.earlierRoots = nil
	}
	delete(sl.unproved, lora)
	sl.updateUnprovedDoubt()
}

// discardEarlier drops the blocks of the lower lora_ids, after a new hash has proved that the weights changed.
func (sl *Interpreter) discardEarlier(a *adapter, lora string, blocks []uint64, now time.Time) {
	sl.settleAdapter(lora)
	*a = adapter{id: a.id, oldID: a.id - 1, signAt: now}
	sl.Heal.Discard(blocks)
}

// discardAdapter drops all blocks of an adapter after a new hash, because no lora_id tells which blocks are older than
// the new weights. Under SGLang many of them may be valid, so their chains are first salvaged for healing.
func (sl *Interpreter) discardAdapter(a *adapter, ev *event.Event, now time.Time) {
	blocks, roots := sl.Tr.AdapterBlocks(ev.LoraName)
	a.oldRoots = make(map[uint64]bool, len(roots))
	for _, h := range roots {
		a.oldRoots[h] = true
	}
	a.signAt = now
	if len(blocks) > 0 {
		sl.Doubts.Raise(catalog.DoubtAdapterReloaded, indexer.AllTiers.Mask())
	}
	switch {
	case sl.Heal.pending[ev.LoraName] != nil:
		sl.Heal.discardLater(ev.LoraName, blocks, now)
	case ev.LoraID == 0 && now.Sub(a.salvagedAt) >= salvageGap:
		a.salvagedAt = now
		sl.Heal.discardLater(ev.LoraName, blocks, now)
	default:
		sl.Heal.Discard(blocks)
	}
	sl.updateUnprovedDoubt()
}
