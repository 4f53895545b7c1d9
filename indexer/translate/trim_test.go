//go:build linux && !race

package translate

import (
	"testing"
	"unsafe"

	"github.com/kvcluster/kvcluster/indexer/ospage"
	"github.com/kvcluster/kvcluster/indexer/ospage/ospagetest"
)

// Trim must release only wholly free pages, and each only once. Allocated memory must keep its content, and
// released pages must be reusable.
func TestTrim(t *testing.T) { ospagetest.Run(t, testTrim) }

func testTrim(t *testing.T, k ospage.Kernel) {
	m := NewMemory()
	m.kernel = k
	const n = 6000 // bytes; not a multiple of the page size, so objects share pages
	var ps []unsafe.Pointer
	for i := range 300 {
		p := m.alloc(n)
		b := unsafe.Slice((*byte)(p), n)
		for j := range b {
			b[j] = byte(i) | 1
		}
		ps = append(ps, p)
	}
	if got := m.Trim(100); got > slabBytes {
		t.Errorf("%d bytes given back while everything is in use", got)
	}
	for i := 0; i < 300; i++ {
		if i%50 != 0 {
			m.release(ps[i], n)
		}
	}
	got := m.Trim(100)
	if free := uint64(294 * n); got < free/2 || got > 2*slabBytes {
		t.Errorf("%d bytes given back of %d free ones", got, free)
	}
	if again := m.Trim(100); again != 0 {
		t.Errorf("%d bytes given back again", again)
	}
	for i := 0; i < 300; i += 50 {
		for j, v := range unsafe.Slice((*byte)(ps[i]), n) {
			if v != byte(i)|1 {
				t.Fatalf("byte %d of object %d is %d", j, i, v)
			}
		}
	}
	p := m.alloc(n)
	clear(unsafe.Slice((*byte)(p), n))
	m.release(p, n)
	if got := m.Trim(0); got != 0 {
		t.Errorf("%d bytes from no slab", got)
	}
	for i := 0; i < 300; i += 50 {
		m.release(ps[i], n)
	}
}
