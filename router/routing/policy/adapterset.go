package policy

import (
	"slices"

	"github.com/zeebo/xxh3"
)

const (
	// assumedAdapterSlots stands for an unknown number. It is SGLang's default.
	assumedAdapterSlots = 8
	// maxIdleAdapters bounds the idle adapters that an AdapterSet remembers.
	maxIdleAdapters = 256
)

// AdapterKey identifies an adapter's name, equally at all routers. It is 0 for no name.
func AdapterKey(name string) uint64 {
	if name == "" {
		return 0
	}
	return xxh3.HashString(name) | 1
}

// AdapterSlots is what an engine has said about its capacity for adapters. The zero value is nothing.
type AdapterSlots struct {
	Total int
	Base  bool // the base model keeps one, unless adapters in use need them all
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
// vLLM and SGLang keep a fixed number of adapters on the device, and replace the least recently used
// one that no request needs. Neither reports that set, so this one repeats their rule on the uses that
// a router knows: its own requests, its peers', and those in the engine's metrics.
// A wrong set costs a load, and the request that causes it corrects the set.
type AdapterSet struct {
	entries []loadedAdapter // the most recently used first
	busy    int             // entries with requests
}

type loadedAdapter struct {
	key      uint64
	requests int32 // of this router, in flight
	used     bool  // the engine is known to have loaded it
}

func (s *AdapterSet) find(key uint64) int {
	return slices.IndexFunc(s.entries, func(e loadedAdapter) bool { return e.key == key })
}

// State says what the rank must do to use an adapter. Scored says that the rank has cached a part of
// the prompt under the adapter. It has then loaded it before, and an assumed number of slots is no
// evidence that it has unloaded it since.
func (s *AdapterSet) State(key uint64, slots AdapterSlots, scored bool) AdapterState {
	if slots.Total == 0 && scored {
		return AdapterReady
	}
	capacity := slots.kept()
	left := capacity - s.busy // for idle adapters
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

// Begin counts a request. Its adapter counts as loaded from now on, so that a burst stays together.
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

// End ends a request of Begin. Unless Use was called, the request leaves no trace.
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

// Forget drops all uses, as for an engine that has restarted. Requests in flight must still End.
func (s *AdapterSet) Forget() {
	s.entries = slices.DeleteFunc(s.entries, func(e loadedAdapter) bool { return e.requests == 0 })
	for i := range s.entries {
		s.entries[i].used = false
	}
}
