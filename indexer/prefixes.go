package indexer

// DeviceMatcher is implemented by Readers that can detect when no lower tier affects a query.
type DeviceMatcher interface {
	// MatchDeviceOnly is Match. It reports true only if no slot holds a block of the
	// matched path in a lower tier.
	MatchDeviceOnly(q Query, out *Scores) bool
}

// PrefixReader reads the prefixes of many slots and reuses its memory. The zero value is ready to use.
// It is not safe for concurrent use.
type PrefixReader struct {
	states []BlockState // scratch space for ReadPrefix
	scores Scores       // result of the latest MatchDeviceOnly
	depths []uint32     // device depths from scores, indexed by slot
}

// Append appends ReadPrefix of every row. Without lower tiers, one match replaces the
// block-by-block read of each slot.
func (x *PrefixReader) Append(dst []Prefix, r Reader, q Query, rows []Row) []Prefix {
	if m, ok := r.(DeviceMatcher); !ok || q.Anchor != 0 || !m.MatchDeviceOnly(q, &x.scores) {
		for _, row := range rows {
			var p Prefix
			p, x.states = ReadPrefix(r, q, row.Slot, row.Depth, x.states)
			dst = append(dst, p)
		}
		return dst
	}
	x.depths = x.depths[:0]
	for _, row := range x.scores.Rows {
		if n := int(row.Slot) + 1 - len(x.depths); n > 0 {
			x.depths = append(x.depths, make([]uint32, n)...)
		}
		x.depths[row.Slot] = row.Depth
	}
	for _, row := range rows {
		var depth uint32
		if int(row.Slot) < len(x.depths) {
			depth = x.depths[row.Slot]
		}
		dst = append(dst, Prefix{Length: depth, Device: depth})
	}
	return dst
}
