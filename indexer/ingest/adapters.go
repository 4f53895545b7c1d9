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

// An engine that loads an adapter's name from another path keeps the old blocks, but no request can reuse them. It
// publishes no path, so there are two signs:
//
//   - A new hash for a first block that is indexed proves other weights. It does not tell when they were loaded, so
//     some of the indexed blocks may be theirs.
//   - A higher lora_id shows that vLLM has unloaded and loaded the name, so all indexed blocks are older. They stay
//     valid if the path is the same, which a store that continues one of them proves.
//
// The first sign discards the adapter's blocks, and the worker is in doubt unless the second has told which are older.
// After the second alone they still count, under a doubt: routine unloading would otherwise cost the adapter its whole
// cache, and the first request that a wrong score attracts brings the first sign.
//
// SGLang sends no lora_id, and a second extra_key gives the first sign too. But it ends an adapter's requests before it
// unloads it, so each later store of the device is valid, and heals its prefix.

const (
	// maxAdapters limits the names that a slot remembers.
	maxAdapters = 1 << 12
	// oldRequestsFor is how long requests that began before a reload are expected to store blocks. Their orphans
	// must be refused for as long as healing could bring their discarded prefixes back.
	oldRequestsFor = HealFor
	// salvageGap limits the dumps for an adapter whose first sign recurs with every new extra_key.
	salvageGap = 2 * SalvageTimeout
)

// adapter is what the stores have shown of one name.
type adapter struct {
	id         int64           // the highest lora_id; 0 = the engine sends none
	oldID      int64           // the highest one whose blocks were discarded
	oldRoots   map[uint64]bool // the first blocks that were discarded without a new lora_id
	signAt     time.Time       // of the latest sign
	salvagedAt time.Time       // of the latest salvage without a lora_id
	// The blocks from before the highest lora_id, and the first blocks among them, until a store shows whether they are valid.
	earlier      map[uint64]bool
	earlierRoots []uint64
}

// admitAdapter looks for a reload in a store, and returns false if the store belongs to weights that were replaced.
func (sl *Interpreter) admitAdapter(ev *event.Event, st *translate.Store, now time.Time) bool {
	if ev.LoraName == "" || len(ev.Tokens) == 0 || len(ev.Hashes) == 0 || st.Placeholder {
		return true
	}
	a := sl.adapterOf(ev)
	newRequest := ev.Tier == indexer.Device && !ev.HasParent && now.Sub(a.signAt) >= oldRequestsFor
	if newRequest && ev.LoraID > 0 && ev.LoraID <= a.oldID { // another front end uses that number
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

// mayHashPath is false for a vLLM that names no cache groups. It reuses an adapter's blocks after any reload, and may
// omit salts and images, which also change hashes.
func mayHashPath(ev *event.Event) bool { return ev.LoraID == 0 || ev.Group >= 0 }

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

// continuesOldRequest reports whether a store may have the weights from before a reload that kept the lora_id. Later
// on, the same store of the device more likely means that the name is back at its old path.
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

// findReload looks for the signs of a reload in a device store.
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

// keepEarlier puts the adapter's indexed blocks in doubt. A proof for some of them counts for all, so those of a still
// earlier load, which had no proof during a whole later one, are discarded.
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
	sl.stateUnproved()
}

// stateUnproved keeps the worker in doubt while blocks count that may belong to replaced weights.
func (sl *Interpreter) stateUnproved() {
	if len(sl.unproved) > 0 || sl.Heal.Discarding() {
		sl.Doubts.Set(catalog.DoubtAdapterUnproved, true)
	} else {
		sl.Doubts.Withdraw(catalog.DoubtAdapterUnproved)
	}
}

// addEarlier adds the blocks of a request that began before the reload.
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

// reviewAdapters ends the doubt about earlier blocks that no prompt can reach any more.
func (sl *Interpreter) reviewAdapters() {
	for lora, a := range sl.unproved {
		for len(a.earlierRoots) > 0 && sl.gone(a.earlierRoots[0]) {
			a.earlierRoots = a.earlierRoots[1:]
		}
		if len(a.earlierRoots) == 0 {
			sl.settleAdapter(lora)
		}
	}
	sl.stateUnproved()
}

// settleAdapter forgets an adapter's earlier blocks, which are valid or gone.
func (sl *Interpreter) settleAdapter(lora string) {
	if a := sl.unproved[lora]; a != nil {
		a.earlier = nil
		a.earlierRoots = nil
	}
	delete(sl.unproved, lora)
	sl.stateUnproved()
}

// discardEarlier drops the blocks of the lower lora_ids, whose weights have proved to be others.
func (sl *Interpreter) discardEarlier(a *adapter, lora string, blocks []uint64, now time.Time) {
	sl.settleAdapter(lora)
	*a = adapter{id: a.id, oldID: a.id - 1, signAt: now}
	sl.Heal.Discard(blocks)
}

// discardAdapter drops all blocks of an adapter, because no lora_id tells which are older than its weights.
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
	sl.stateUnproved()
}
