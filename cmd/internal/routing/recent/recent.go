// Package recent provides a bounded map that forgets the entries written longest ago.
package recent

// Map keeps between half of its limit and its limit of the last written keys. It holds two
// generations instead of a list, so entries without pointers cost the garbage collector
// nothing. It is not safe for concurrent use.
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
