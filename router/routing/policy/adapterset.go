package policy

import (
	"slices"

	"github.com/zeebo/xxh3"
)

const (
	// assumedAdapterSlots is used for an engine that does not state its number of adapter slots. The value is
	// SGLang's default.
	assumedAdapterSlots = 8
	// maxIdleAdapters bounds the idle adapters that an AdapterSet remembers.
	maxIdleAdapters = 256
)

// AdapterKey hashes an adapter's name. All routers compute the same key, and only the empty name has the key 0.
func AdapterKey(name string) uint64 {
	if name == "" {
		return 0
	}
	return xxh3.HashString(name) | 1
}

// AdapterSlots is an engine's stated capacity for adapters. The zero value means that the capacity is unknown.
type AdapterSlots struct {
	Total int
	Base  bool // the base model keeps one slot, unless adapters in use need all slots
}

// kept returns how many adapters stay loaded.
func (s AdapterSlots) kept() int {
	switch {
	case s.Total == 0:
		return assumedAdapterSlots
	case s.Base:
		return max(s.Total-1, 1)
	}
	return s.Total
}

// AdapterSet tracks which LoRA adapters a rank has loaded. The zero value is empty.
//
// vLLM and SGLang keep a fixed number of adapters on the device, and replace the least recently used adapter that
// no request needs. Neither engine reports which adapters are loaded. AdapterSet therefore applies the same rule
// to the uses that a router knows: its own requests, other routers' requests, and the uses in the engine's
// metrics. A wrong entry costs one adapter load, and the request that causes the load corrects the entry.
type AdapterSet struct {
	entries []loadedAdapter // the most recently used first
	busy    int             // the number of entries with requests in flight
}

type loadedAdapter struct {
	key      uint64
	requests int32 // of this router, in flight
	used     bool  // the engine is known to have loaded the adapter
}

func (s *AdapterSet) find(key uint64) int {
	return slices.IndexFunc(s.entries, func(e loadedAdapter) bool { return e.key == key })
}

// State says what the rank must do to use an adapter.
//
// The caller sets scored if the rank has cached a part of the prompt under this adapter, which proves that the
// rank has loaded the adapter before. If the number of slots is only assumed, there is no evidence of an unload
// since then, so the adapter counts as ready.
func (s *AdapterSet) State(key uint64, slots AdapterSlots, scored bool) AdapterState {
	if slots.Total == 0 && scored {
		return AdapterReady
	}
	capacity := slots.kept()
	left := capacity - s.busy // the slots that remain for idle adapters
	busy := s.busy
	for i := 0; i < len(s.entries) && (left > 0 || busy > 0); i++ {
		e := &s.entries[i]
		switch {
		case e.key == key && (e.requests > 0 || left > 0):
			return AdapterReady
		case e.requests > 0:
			busy--
		default:
			left--
		}
	}
	switch {
	case slots.Total > 0 && s.busy >= slots.Total:
		return AdapterBlocked
	case len(s.entries) >= capacity:
		return AdapterEvicts
	case slots.Total > 0:
		return AdapterFits
	}
	return AdapterAbsent
}

// Begin counts a request for an adapter. The adapter counts as loaded from now on, so that the other requests of a
// burst go to the same rank.
func (s *AdapterSet) Begin(key uint64) {
	i := s.find(key)
	if i < 0 {
		i = len(s.entries)
		s.entries = append(s.entries, loadedAdapter{key: key})
	}
	if s.entries[i].requests == 0 {
		s.busy++
	}
	s.entries[i].requests++
}

// End ends a request that Begin counted. Unless Use was called for the adapter, the request leaves no trace in the
// set.
func (s *AdapterSet) End(key uint64) {
	i := s.find(key)
	e := &s.entries[i]
	e.requests--
	if e.requests > 0 {
		return
	}
	s.busy--
	if !e.used {
		s.entries = slices.Delete(s.entries, i, i+1)
	}
	s.trim()
}

// Use records that the engine has just used an adapter.
func (s *AdapterSet) Use(key uint64) {
	e := loadedAdapter{key: key}
	if i := s.find(key); i >= 0 {
		e = s.entries[i]
		s.entries = slices.Delete(s.entries, i, i+1)
	}
	e.used = true
	s.entries = slices.Insert(s.entries, 0, e)
	s.trim()
}

func (s *AdapterSet) trim() {
	for i := len(s.entries) - 1; len(s.entries)-s.busy > maxIdleAdapters; i-- {
		if s.entries[i].requests == 0 {
			s.entries = slices.Delete(s.entries, i, i+1)
		}
	}
}

// Forget drops all recorded uses, for example after the engine has restarted. Requests in flight must still call
// End.
func (s *AdapterSet) Forget() {
	s.entries = slices.DeleteFunc(s.entries, func(e loadedAdapter) bool { return e.requests == 0 })
	for i := range s.entries {
		s.entries[i].used = false
	}
}
