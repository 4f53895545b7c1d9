// Package recent provides a bounded map that forgets the entries written longest ago.
package recent

import "sync"

// Map remembers the most recently written keys: at least half of its limit, and at most its limit. It keeps two
// generations of entries instead of a linked list, so entries without pointers cost the garbage collector nothing.
// A Map is not safe for concurrent use.
type Map[K comparable, V any] struct {
	limit      int
	young, old map[K]V
}

// New returns an empty map of at most limit entries.
func New[K comparable, V any](limit int) *Map[K, V] {
	return &Map[K, V]{limit: limit, young: map[K]V{}, old: map[K]V{}}
}

// Get returns the value last put for a key, unless it was forgotten.
func (m *Map[K, V]) Get(key K) (V, bool) {
	v, ok := m.young[key]
	if !ok {
		v, ok = m.old[key]
	}
	return v, ok
}

// Put sets a key's value.
func (m *Map[K, V]) Put(key K, value V) {
	if len(m.young) >= m.limit/2 {
		clear(m.old)
		m.young, m.old = m.old, m.young
	}
	m.young[key] = value
}

// Shared is a Map that is safe for concurrent use.
type Shared[K comparable, V any] struct {
	mu sync.Mutex
	m  *Map[K, V]
}

// NewShared returns an empty map of at most limit entries.
func NewShared[K comparable, V any](limit int) *Shared[K, V] {
	return &Shared[K, V]{m: New[K, V](limit)}
}

// Get is Map.Get.
func (s *Shared[K, V]) Get(key K) (V, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.m.Get(key)
}

// Put is Map.Put.
func (s *Shared[K, V]) Put(key K, value V) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.m.Put(key, value)
}

// All yields the keys and their values, in no order. yield must not use the map.
func (s *Shared[K, V]) All(yield func(K, V) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key, value := range s.m.young {
		if !yield(key, value) {
			return
		}
	}
	for key, value := range s.m.old {
		if _, replaced := s.m.young[key]; !replaced && !yield(key, value) {
			return
		}
	}
}
