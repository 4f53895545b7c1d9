package recent

import "testing"

func TestKeepsRecentKeysWithinTheLimit(t *testing.T) {
	m := New[int, int](10)
	for i := range 100 {
		m.Put(i, -i)
		for key := max(i-4, 0); key <= i; key++ {
			if v, ok := m.Get(key); !ok || v != -key {
				t.Fatalf("after %d: key %d has %d, %v", i, key, v, ok)
			}
		}
		if _, ok := m.Get(i - 10); ok {
			t.Fatalf("after %d: key %d is still there", i, i-10)
		}
	}
}
