package indexer

// bySlot maps slots to values, and resets in time proportional to its entries.
type bySlot[T any] struct {
	number []uint32 // by slot: 1 + index in slots and values; 0 = none
	slots  []Slot
	values []T
}

// at returns the value of a slot, which starts as zero. The pointer is valid until the next call.
func (m *bySlot[T]) at(slot Slot) *T {
	if n := int(slot) + 1 - len(m.number); n > 0 {
		m.number = append(m.number, make([]uint32, n)...)
	}
	if m.number[slot] == 0 {
		var zero T
		m.slots = append(m.slots, slot)
		m.values = append(m.values, zero)
		m.number[slot] = uint32(len(m.slots))
	}
	return &m.values[m.number[slot]-1]
}

func (m *bySlot[T]) reset() {
	for _, slot := range m.slots {
		m.number[slot] = 0
	}
	m.slots = m.slots[:0]
	m.values = m.values[:0]
}

// slotResult is all that Sets say about one slot.
type slotResult struct {
	score [NumTiers]uint32
	own   [NumTiers]uint32
	mixed Prefix
}

func raise(depth *[NumTiers]uint32, to [NumTiers]uint32) {
	for tier := range depth {
		depth[tier] = max(depth[tier], to[tier])
	}
}

// union merges the results of a group's two trees. A slot that is in both gets the larger of each figure.
type union struct {
	bySlot[slotResult]
	both, inPlain SlotSet
}

// add merges plain into s, and overwrites plain.
func (u *union) add(s, plain *Sets) {
	if len(plain.Scores)+len(plain.Own)+len(plain.Open) == 0 {
		return
	}
	s.listSlots(&u.both)
	plain.listSlots(&u.inPlain)
	u.both.Keep(u.inPlain)
	if !u.both.Empty() {
		u.take(s)
		u.take(plain)
		u.putAll(s)
	}
	plain.Own = keepRows(plain.Own, func(row *SetRow) bool { // rounding to chunks may have left nothing
		return max(row.Depth[Host], row.Depth[Disk], row.Depth[External]) > 0
	})
	s.Append(plain)
}

// listSlots replaces set by the slots that have figures.
func (s *Sets) listSlots(set *SlotSet) {
	set.Reset()
	s.Scores.AddSlotsTo(set)
	s.Own.AddSlotsTo(set)
	s.Mixed.AddSlotsTo(set)
}

// take moves the figures of the slots in u.both out of s.
func (u *union) take(s *Sets) {
	u.takeTable(&s.Scores, func(r *slotResult, score [NumTiers]uint32) {
		raise(&r.score, score)
		r.own[Device] = max(r.own[Device], score[Device])
		r.mixed.Raise(Prefix{Length: score[Device], Device: score[Device]})
	})
	u.takeTable(&s.Own, func(r *slotResult, own [NumTiers]uint32) { raise(&r.own, own) })
	u.takeTable(&s.Mixed, func(r *slotResult, mixed [NumTiers]uint32) { r.mixed.Raise(PrefixOf(mixed)) })
}

func (u *union) takeTable(t *Table, merge func(*slotResult, [NumTiers]uint32)) {
	for _, row := range *t {
		row.Bits &= u.both.Word(row.Word)
		for slot := range row.Slots {
			merge(u.at(slot), row.Depth)
		}
	}
	t.Remove(u.both)
}

// putAll moves the merged figures into s.
func (u *union) putAll(s *Sets) {
	defer u.reset()
	for i, slot := range u.slots {
		s.put(slot, &u.values[i])
	}
}

// put adds a slot to the requested tables, except to those whose figures follow from its device score.
func (s *Sets) put(slot Slot, r *slotResult) {
	device := r.score[Device]
	if r.score[NumTiers-1] > 0 {
		s.Scores.Add(slot, device, r.score[Host], r.score[Disk], r.score[External])
	}
	if s.Details&OwnPrefixes != 0 && r.own != [NumTiers]uint32{Device: device} {
		s.Own.Add(slot, r.own[Device], r.own[Host], r.own[Disk], r.own[External])
	}
	if s.Details&MixedPrefixes != 0 && r.mixed != (Prefix{Length: device, Device: device}) {
		s.Mixed.Add(slot, r.mixed.Length, r.mixed.Device, r.mixed.Host, r.mixed.Lower)
	}
}
