package indexer

import (
	"math/bits"
	"slices"
)

// SlotSet is a set of slots: slot s is bit s%64 of word s/64. Missing words are zero.
type SlotSet []uint64

// Word returns the bits of the slots from 64*i on.
func (s SlotSet) Word(i uint32) uint64 {
	if int(i) < len(s) {
		return s[i]
	}
	return 0
}

// Has reports whether a slot is in the set.
func (s SlotSet) Has(slot Slot) bool { return s.Word(uint32(slot/64))>>(slot%64)&1 != 0 }

// Len returns the number of slots.
func (s SlotSet) Len() (n int) {
	for _, word := range s {
		n += bits.OnesCount64(word)
	}
	return n
}

// Empty reports whether the set has no slot.
func (s SlotSet) Empty() bool {
	return !slices.ContainsFunc(s, func(word uint64) bool { return word != 0 })
}

// All yields the slots in ascending order.
func (s SlotSet) All(yield func(Slot) bool) {
	for i, word := range s {
		for ; word != 0; word &= word - 1 {
			if !yield(Slot(64*i + bits.TrailingZeros64(word))) {
				return
			}
		}
	}
}

// Reset empties the set and keeps its capacity.
func (s *SlotSet) Reset() { *s = (*s)[:0] }

// Set replaces the set by a copy of o.
func (s *SlotSet) Set(o SlotSet) { *s = append((*s)[:0], o...) }

// Add adds a slot.
func (s *SlotSet) Add(slot Slot) { s.AddWord(uint32(slot/64), 1<<(slot%64)) }

// Delete removes a slot.
func (s SlotSet) Delete(slot Slot) {
	if int(slot/64) < len(s) {
		s[slot/64] &^= 1 << (slot % 64)
	}
}

// AddWord adds some of the slots from 64*i on.
func (s *SlotSet) AddWord(i uint32, word uint64) {
	for int(i) >= len(*s) {
		*s = append(*s, 0)
	}
	(*s)[i] |= word
}

// AddSet adds the slots of o.
func (s *SlotSet) AddSet(o SlotSet) {
	both := min(len(*s), len(o))
	for i, word := range o[:both] {
		(*s)[i] |= word
	}
	*s = append(*s, o[both:]...)
}

// Keep removes the slots that are not in o.
func (s SlotSet) Keep(o SlotSet) {
	for i := range s {
		s[i] &= o.Word(uint32(i))
	}
}

// Remove removes the slots of o.
func (s SlotSet) Remove(o SlotSet) {
	for i := range min(len(s), len(o)) {
		s[i] &^= o[i]
	}
}
