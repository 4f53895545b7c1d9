package indexer

// Scorer computes the result of a Read from a group's trees, and reuses its memory. The zero value is ready to use.
// It is not safe for concurrent use.
type Scorer struct {
	path     []uint64 // local hashes of a sequence
	plain    Sets
	selector Selector
	device   bySlot[uint32] // device scores
	mixed    Table
	union    union
}

// Matcher is the part of a Reader that scores need.
type Matcher interface {
	MatchSets(q Query, want Details, out *Sets)
	AppendPath(dst []uint64, q SequenceQuery) []uint64
}

// ScoreSets replaces out by the result of q.
func (x *Scorer) ScoreSets(r Matcher, q *Read, out *Sets) {
	plain := out
	if q.Traits.Hybrid { // the hybrid tree usually has all the rows, so they are not copied
		plain = &x.plain
	}
	x.match(r, q, 0, plain)
	x.applyToPlain(q.Traits, plain, uint32(len(q.Locals)))
	if q.Traits.Hybrid {
		x.match(r, q, HybridAnchor, out)
		q.Traits.applyToHybrid(out)
		x.union.add(out, plain)
	}
	x.selector.ApplyToSets(&q.Selection, out)
}

// match reads one of the group's trees.
func (x *Scorer) match(r Matcher, q *Read, anchor uint64, out *Sets) {
	path := q.Query
	path.Anchor = anchor
	if q.Sequence {
		x.path = r.AppendPath(x.path[:0], SequenceQuery{Group: q.Group, Partition: q.Partition, Anchor: anchor, Sequence: q.Locals})
		path.Locals = x.path
	}
	r.MatchSets(path, q.Details, out)
	if len(path.Locals) < len(q.Locals) { // the tree has no further block
		out.Open = out.Open[:0]
	}
}

// WholeChunks returns how far the lower tiers of a plain slot's tier walk continue its device score.
func (t Traits) WholeChunks(depth [NumTiers]uint32) [NumTiers]uint32 {
	if t.Chunk > 1 {
		t.limitToChunks(&depth)
	}
	return depth
}

func (t Traits) limitToChunks(depth *[NumTiers]uint32) {
	for tier := Host; tier < NumTiers; tier++ {
		depth[tier] = t.loadable(depth[Device], t.roundDown(depth[tier]))
	}
}

// Resumed returns the scores of a hybrid slot whose Resumable prefix is p. They are not rounded to chunks, because
// that could leave the checkpoint.
func (t Traits) Resumed(p Prefix) [NumTiers]uint32 {
	end := t.loadable(p.Device, p.Length)
	return [NumTiers]uint32{p.Device, end, end, end}
}

func (t Traits) roundDown(blocks uint32) uint32 {
	if t.Chunk > 1 {
		return blocks - blocks%t.Chunk
	}
	return blocks
}

// loadable returns end, or the device score if the rest is too short to load.
func (t Traits) loadable(device, end uint32) uint32 {
	if end < device+t.MinLoad {
		return device
	}
	return end
}

// applyToPlain limits the lower tiers to what engines load. blocks is the length of the path.
func (x *Scorer) applyToPlain(t Traits, s *Sets, blocks uint32) {
	for i := range s.Own {
		row := &s.Own[i]
		s.noteEnd(row, max(row.Depth[Host], row.Depth[Disk], row.Depth[External]), blocks)
		for tier := Host; t.Chunk > 1 && tier < NumTiers; tier++ {
			row.Depth[tier] = t.roundDown(row.Depth[tier])
		}
	}
	for i := range s.Mixed {
		s.noteEnd(&s.Mixed[i], PrefixOf(s.Mixed[i].Depth).Length, blocks)
	}
	if len(s.Mixed) > 0 && max(t.Chunk, t.MinLoad) > 1 {
		x.applyToMixed(t, s)
	}
	if t.Chunk > 1 {
		s.Scores = keepRows(s.Scores, func(row *SetRow) bool {
			if row.HasLowerTiers() {
				s.noteEnd(row, row.Depth[NumTiers-1], blocks)
				t.limitToChunks(&row.Depth)
			}
			return row.Depth[NumTiers-1] > 0
		})
	}
}

// applyToMixed works slot by slot, because the slots of a row may differ in their device scores.
func (x *Scorer) applyToMixed(t Traits, s *Sets) {
	defer x.device.reset()
	for i := range s.Scores {
		for slot := range s.Scores[i].Slots {
			*x.device.at(slot) = s.Scores[i].Depth[Device]
		}
	}
	x.mixed = append(x.mixed[:0], s.Mixed...)
	s.Mixed = s.Mixed[:0]
	for i := range x.mixed {
		p := PrefixOf(x.mixed[i].Depth)
		whole := t.roundDown(p.Length)
		for slot := range x.mixed[i].Slots {
			length := min(p.Length, t.loadable(*x.device.at(slot), whole))
			s.Mixed.Add(slot, length, min(p.Device, length), min(p.Host, length), min(p.Lower, length))
		}
	}
}

// applyToHybrid drops the host hits that are too short to load, and derives Mixed from the others.
func (t Traits) applyToHybrid(s *Sets) {
	if t.MinLoad > 1 {
		s.Scores = keepRows(s.Scores, func(row *SetRow) bool {
			row.Depth = t.Resumed(Prefix{Length: row.Depth[Host], Device: row.Depth[Device]})
			return row.Depth[Host] > 0
		})
	}
	if s.Details&MixedPrefixes == 0 {
		return
	}
	for i := range s.Scores {
		if row := &s.Scores[i]; row.HasLowerTiers() {
			s.Mixed.AddWord(row.Word, row.Bits, row.Depth[Host], row.Depth[Device], row.Depth[Host]-row.Depth[Device], 0)
		}
	}
}

// noteEnd lists a row's slots in Open if their prefix is the whole path.
func (s *Sets) noteEnd(row *SetRow, prefix, blocks uint32) {
	if prefix == blocks {
		s.Open.AddWord(row.Word, row.Bits, 0, 0, 0, 0)
	}
}
