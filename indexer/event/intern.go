package event

// interner deduplicates recurring strings. It holds at most 2 x max strings in two generations. When the young
// generation is full, it replaces the old one. A lookup promotes a string back to the young generation, so
// strings in use survive a flood of new ones. An interner belongs to one Decoder and has no lock.
type interner struct {
	max        int               // capacity of each generation
	last       string            // the most recently interned string, checked before the maps
	young, old map[string]string // the two generations; each key maps to itself
}

// maxInterned is the length in bytes of the longest string that is interned.
const maxInterned = 512

func (t *interner) get(b []byte) string {
	if len(b) == 0 {
		return ""
	}
	if t.last == string(b) {
		return t.last
	}
	s, ok := t.young[string(b)]
	if !ok {
		if s, ok = t.old[string(b)]; !ok {
			s = string(b)
		}
		if len(b) > maxInterned {
			return s
		}
		if len(t.young) >= t.max {
			t.young, t.old = t.old, t.young
			clear(t.young)
		}
		if t.young == nil {
			t.young = make(map[string]string)
		}
		t.young[s] = s
	}
	t.last = s
	return s
}

func (t *interner) len() int { return len(t.young) + len(t.old) }
