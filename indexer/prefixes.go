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
	reader   rowReader
	sets     Sets
	prefixes bySlot[Prefix]
}

// Append appends ReadPrefix of every row. It walks the path once for all of them.
func (x *PrefixReader) Append(dst []Prefix, r Reader, q Query, rows []Row) []Prefix {
	defer x.prefixes.reset()
	x.reader.adapt(r).MatchSets(q, MixedPrefixes, &x.sets)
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

// PrefixSearcher is a Reader of a whole cluster, for which each call is a round of requests.
type PrefixSearcher interface {
	Reader
	// Prefixes appends ReadPrefix of every row.
	Prefixes(q Query, rows []Row, dst []Prefix) []Prefix
}

// InRounds supplies MatchDetails by a Match and a call of Prefixes, which is all that releases before 0.9 serve.
// Its results lack Own and Open.
func InRounds(s PrefixSearcher) CompleteReader { return roundReader{s} }

type roundReader struct{ PrefixSearcher }

func (r roundReader) MatchDetails(q Query, want Details, out *Result) {
	out.Reset()
	out.Details = want &^ OwnPrefixes
	if len(q.Locals) == 0 {
		return
	}
	r.Match(q, &out.Scores)
	if q.Anchor != HybridAnchor && out.Details == 0 || out.empty() {
		return
	}
	holders := holdersOf(&out.Scores)
	prefixes := r.Prefixes(q, holders, nil)
	if q.Anchor != HybridAnchor {
		for i, p := range prefixes {
			out.Mixed = append(out.Mixed, PrefixRow{holders[i].Slot, p})
		}
		return
	}
	out.Rows = out.Rows[:0]
	out.Tiers = out.Tiers[:0]
	for i, p := range prefixes {
		out.put(holders[i].Slot, &slotResult{score: Traits{}.Resumed(p), mixed: Prefix{Length: p.Device, Device: p.Device}})
	}
}
