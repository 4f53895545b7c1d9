package tree

import "github.com/kvcluster/kvcluster/indexer"

// mixedPrefix is one plain slot's progress toward its row in Sets.Mixed.
type mixedPrefix struct {
	indexer.Prefix
	score uint32 // on the device

	// The slot's coverage of the current chain.
	cut     uint32
	islands uint32 // the value of its row; 0 = none
	tiers   ref
}

// walkMixed appends to out.Mixed, after a walk that met lower tiers. Each chain costs its rows
// and the slots that hold the whole path before it. It returns false if the pin is revoked.
func (r *Reader) walkMixed(l *Lane, out *indexer.Sets) bool {
	w := &r.mixed
	defer w.reset()
	for i := range out.Scores {
		for slot := range out.Scores[i].Slots { // walkTiers has left one row for each
			w.add(uint32(slot)).score = out.Scores[i].Depth[indexer.Device]
		}
	}
	r.going = r.going[:0]
	for i := range w.entries {
		r.going = append(r.going, uint32(i))
	}
	for _, p := range r.hops {
		if len(r.going) > 0 && !r.advanceMixed(l, p) {
			return false
		}
	}
	for i := range w.entries {
		w.entries[i].state.report(indexer.Slot(w.entries[i].slot), out)
	}
	return r.ok()
}

// advanceMixed moves the slots of r.going through one chain, and keeps those that hold all of it.
func (r *Reader) advanceMixed(l *Lane, p hop) (ok bool) {
	whole, ok := r.loadCoverage(l, p)
	if !ok {
		return false
	}
	going := r.going[:0]
	for _, i := range r.going {
		slot := r.mixed.entries[i].slot
		k := &r.mixed.entries[i].state
		if indexer.SlotSet(r.next).Has(indexer.Slot(slot)) {
			k.cut = whole
		} else if r.short.Has(indexer.Slot(slot)) {
			k.cut = r.shortCut
		}
		if !r.advanceOneMixed(l, k, p) {
			return false
		}
		if k.Length == p.end() {
			going = append(going, i)
		}
	}
	r.going = going
	return true
}

// loadCoverage notes each slot's rows and cut in a chain, apart from r.short. The slots in r.next hold its first whole
// blocks.
func (r *Reader) loadCoverage(l *Lane, p hop) (whole uint32, ok bool) {
	h := l.arena.header(p.chain)
	// Islands come before cuts, because a store may turn an island into part of the cut.
	islands, _ := r.islandRows(l, p.chain)
	for j := range islands {
		e := load(&islands[j])
		if k := r.mixed.find(hi(e)); k != nil && lo(e) != 0 {
			k.islands = lo(e)
		}
	}
	whole, ok = r.coverage(l, h, p.extent, true)
	for _, e := range r.part {
		if k := r.mixed.find(hi(e)); k != nil {
			k.cut = lo(e)
		}
	}
	tiers, _ := r.tierRows(l, h)
	for j := range tiers {
		e := load(&tiers[j])
		if k := r.mixed.find(hi(e)); k != nil && lo(e) != 0 {
			k.tiers = ref(e)
		}
	}
	return whole, ok && r.ok()
}

// advanceOneMixed moves one slot through a chain, and clears its coverage for the next.
func (r *Reader) advanceOneMixed(l *Lane, k *mixedPrefix, p hop) (ok bool) {
	var record tierRecord
	if k.tiers != 0 {
		record, ok = r.tierRecord(l, k.tiers)
		if !ok {
			return false
		}
	}
	host := record.next()
	end := host.coveredUntil(k.cut, p.extent)
	k.Device += k.cut
	if k.islands != 0 || record.counts != 0 {
		islands, ok := r.islands(l, k.islands)
		if !ok {
			return false
		}
		disk := record.next()
		external := record.next()
		end = coveredByAny(end, p.extent, islands, disk, external, host)
		k.Device += islands.count(k.cut, end)
		k.Lower += countUnion(disk, external, end)
	}
	k.Length += end
	k.Host += host.count(0, end)
	k.cut = 0
	k.islands = 0
	k.tiers = 0
	return true
}

// coveredByAny is spanList.coveredUntil for the union of lists.
func coveredByAny(from, limit uint32, lists ...spanList) uint32 {
	for {
		end := from
		for _, list := range lists {
			end = list.coveredUntil(end, limit)
		}
		if end == from {
			return end
		}
		from = end
	}
}

// report appends a slot's row, unless its device score implies it.
func (k *mixedPrefix) report(slot indexer.Slot, out *indexer.Sets) {
	if k.Length == k.score && k.Device == k.score && k.Host+k.Lower == 0 {
		return
	}
	out.Mixed.Add(slot, k.Length, k.Device, k.Host, k.Lower)
}
