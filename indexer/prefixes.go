package indexer

// PrefixReader reads the prefixes of many slots and reuses its memory. The zero value is ready to use.
// It is not safe for concurrent use.
type PrefixReader struct {
	sets     Sets
	prefixes bySlot[Prefix]
}

// Append appends ReadPrefix of every row. It walks the path once for all of them.
func (x *PrefixReader) Append(dst []Prefix, r Reader, q Query, rows []Row) []Prefix {
	defer x.prefixes.reset()
	r.MatchSets(q, MixedPrefixes, &x.sets)
	for _, row := range x.sets.Scores {
		for slot := range row.Slots {
			*x.prefixes.at(slot) = Prefix{Length: row.Depth[Device], Device: row.Depth[Device]}
		}
	}
	if q.Anchor == HybridAnchor {
		Traits{}.applyToHybrid(&x.sets)
	}
	for _, row := range x.sets.Mixed {
		for slot := range row.Slots {
			*x.prefixes.at(slot) = PrefixOf(row.Depth)
		}
	}
	for _, row := range rows {
		dst = append(dst, *x.prefixes.at(row.Slot))
	}
	return dst
}
