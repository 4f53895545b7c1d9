package tree

import "github.com/kvcluster/kvcluster/indexer"

// The passes in this file, checkpoints.go and mixed.go run once for every holder of a path that is not in its crowd.

// walker is one slot's progress through the lower tiers. Each slot only moves forward on the path, so the walk
// visits the chains once, in order, and each tier row advances one slot.
type walker struct {
	tier  indexer.Tier             // current tier
	depth [indexer.NumTiers]uint32 // depth reached at the end of each completed tier
	pos   uint32                   // current depth, in blocks from the start of the query
	own   [indexer.NumTiers]uint32 // each lower tier's own prefix so far, if wanted
}

// walkTiers continues each slot's match in the lower tiers from its device depth. It replaces out.Scores and, if
// wanted, appends to out.Own. A slot without a device score starts at the root. It returns false if the pin is revoked.
func (r *Reader) walkTiers(l *Lane, out *indexer.Sets) bool {
	w := &r.tiers
	defer w.reset()
	for i := range out.Scores {
		row := &out.Scores[i]
		for slot := range row.Slots {
			// A slot has two rows only if it changed during the walk, which validation detects later.
			if w.find(uint32(slot)) == nil {
				k := w.add(uint32(slot))
				k.depth[indexer.Device] = row.Depth[indexer.Device]
				k.pos = row.Depth[indexer.Device]
			}
		}
	}
	wantOwn := out.Details&indexer.OwnPrefixes != 0
	for i, p := range r.hops {
		if !r.advanceTiers(l, p, r.pathRows(l, i), wantOwn) {
			return false
		}
	}
	out.Scores = out.Scores[:0]
	for i := range w.entries {
		w.entries[i].state.report(&r.crowd, w.entries[i].slot, out)
	}
	return true
}

// advanceTiers moves the slots that have a tier row through one chain.
func (r *Reader) advanceTiers(l *Lane, p hop, rows []uint64, wantOwn bool) (ok bool) {
	for j := range rows {
		e := load(&rows[j])
		if lo(e) == 0 {
			continue
		}
		k := r.tiers.find(hi(e))
		if k == nil && p.base == 0 && r.ok() {
			k = r.tiers.add(hi(e))
		}
		if k == nil {
			continue
		}
		ownGoesOn := wantOwn && max(k.own[indexer.Host], k.own[indexer.Disk], k.own[indexer.External]) == p.base
		if !ownGoesOn && !p.contains(k.pos) {
			continue
		}
		prefetchRecord(l, rows, j)
		record, ok := r.tierRecord(l, ref(e))
		if !ok {
			return false
		}
		if p.contains(k.pos) {
			k.advance(record, p)
		}
		if ownGoesOn {
			k.advanceOwn(record, p)
		}
	}
	return r.ok()
}

// advance moves a slot forward within one chain, tier by tier.
func (k *walker) advance(record tierRecord, p hop) {
	for t := indexer.Host; record.counts != 0; t++ {
		spans := record.next()
		if t < k.tier || len(spans) == 0 {
			continue
		}
		k.enter(t)
		k.pos = p.base + spans.coveredUntil(k.pos-p.base, p.extent)
		if k.pos == p.end() {
			return // continue in the next chain, in the same tier
		}
	}
}

// enter completes the tiers before t at the current depth.
func (k *walker) enter(t indexer.Tier) {
	for done := max(k.tier, indexer.Host); done < t; done++ {
		k.depth[done] = k.pos
	}
	k.tier = t
}

func (k *walker) advanceOwn(record tierRecord, p hop) {
	for t := indexer.Host; record.counts != 0; t++ {
		if spans := record.next(); k.own[t] == p.base {
			k.own[t] += spans.coveredUntil(0, p.extent)
		}
	}
}

// report adds a slot's score, and its own prefixes unless its device score implies them.
func (k *walker) report(c *crowd, slot uint32, out *indexer.Sets) {
	device := k.depth[indexer.Device]
	if k.pos > 0 {
		k.enter(indexer.NumTiers)
		c.report(&out.Scores, slot, device, k.depth[indexer.Host], k.depth[indexer.Disk], k.pos)
	}
	if k.own[indexer.Host]|k.own[indexer.Disk]|k.own[indexer.External] != 0 {
		c.report(&out.Own, slot, device, k.own[indexer.Host], k.own[indexer.Disk], k.own[indexer.External])
	}
}
