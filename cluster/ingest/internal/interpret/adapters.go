package interpret

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest/translate"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/engine"
)

// An engine that loads an adapter's name from another path keeps the old blocks, but no request can reuse them. It
// publishes no path, so there are two signs:
//
//   - A new hash for a first block that is indexed proves other weights. It does not tell when they were loaded, so
//     some of the indexed blocks may be theirs.
//   - A higher lora_id shows that vLLM has unloaded and loaded the name, so all indexed blocks are older. They stay
//     valid if the path is the same, which a store that continues one of them proves.
//
// Either sign discards the adapter's blocks. Unless both occur together, the worker is in doubt.
//
// SGLang sends no lora_id, and a second extra_key gives the first sign too. But it ends an adapter's requests before it
// unloads it, so each later store of the device is valid, and heals its prefix.

const (
	// maxAdapters limits the names that a slot remembers.
	maxAdapters = 1 << 12
	// oldRequestsFor is how long requests that began before a reload are expected to store blocks.
	oldRequestsFor = 5 * time.Minute
	// salvageGap limits the dumps for an adapter whose first sign recurs with every new extra_key.
	salvageGap = 5 * time.Second
)

// adapter is what the stores have shown of one name.
type adapter struct {
	id         int64           // the highest lora_id; 0 = the engine sends none
	oldID      int64           // the highest one whose blocks were discarded
	oldRoots   map[uint64]bool // the first blocks that were discarded without a new lora_id
	signAt     time.Time       // of the latest sign
	salvagedAt time.Time       // of the latest salvage without a lora_id
}

// admitAdapter looks for a reload in a store, and returns false if the store belongs to weights that were replaced.
func (sl *Slot) admitAdapter(ev *engine.Event, st *translate.Store, now time.Time) bool {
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
	return true
}

// mayHashPath is false for a vLLM that names no cache groups. It reuses an adapter's blocks after any reload, and may
// omit salts and images, which also change hashes.
func mayHashPath(ev *engine.Event) bool { return ev.LoraID == 0 || ev.Group >= 0 }

func (sl *Slot) adapterOf(ev *engine.Event) *adapter {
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
func (sl *Slot) continuesOldRequest(a *adapter, ev *engine.Event, now time.Time) bool {
	if ev.LoraID == 0 && ev.Tier == indexer.Device {
		return false
	}
	recent := now.Sub(a.signAt) < oldRequestsFor
	if ev.HasParent {
		return recent && sl.Tr.Lookup(ev.Parent) == translate.HashUnknown
	}
	return a.oldRoots[ev.Hashes[0]] && (recent || ev.Tier != indexer.Device)
}

// findReload discards the adapter's blocks if a device store shows a reload.
func (sl *Slot) findReload(a *adapter, ev *engine.Event, st *translate.Store, now time.Time) {
	newHash := !ev.HasParent && sl.Tr.Supersedes(*st)
	newID := a.id > 0 && ev.LoraID > a.id
	a.id = max(a.id, ev.LoraID)
	if !newHash && (!newID || sl.reusesBlock(ev)) {
		return
	}
	if newHash && !newID && ev.LoraID > 0 && sl.Heal.FinishDiscard(ev.LoraName) {
		return // the new lora_id came first, and this is the proof
	}
	blocks, roots := sl.Tr.AdapterBlocks(ev.LoraName)
	if newID {
		*a = adapter{id: a.id, oldID: a.id - 1}
	} else {
		a.oldRoots = make(map[uint64]bool, len(roots))
		for _, h := range roots {
			a.oldRoots[h] = true
		}
	}
	a.signAt = now
	if len(blocks) > 0 && !(newHash && newID) {
		sl.Doubts.Raise(catalog.DoubtAdapterReloaded, indexer.AllTiers.Mask())
	}
	switch {
	case !newHash:
		sl.Heal.DiscardUnproved(ev.LoraName, blocks, now)
	case ev.LoraID == 0 && now.Sub(a.salvagedAt) >= salvageGap:
		a.salvagedAt = now
		sl.Heal.DiscardUnproved(ev.LoraName, blocks, now)
	default:
		sl.Heal.Discard(blocks)
	}
}

// reusesBlock reports whether a store continues or repeats an indexed block.
func (sl *Slot) reusesBlock(ev *engine.Event) bool {
	h := ev.Hashes[0]
	if ev.HasParent {
		h = ev.Parent
	}
	return sl.Tr.Lookup(h) == translate.HashHeld
}
