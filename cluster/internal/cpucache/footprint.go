package cpucache

import "unsafe"

// Footprint lists the cache lines that a repeated operation touches. Prefetching it costs no
// dependent loads and needs no locks. Outdated entries are harmless.
type Footprint struct {
	lines [14]unsafe.Pointer
	n     int
}

// Add adds the lines of *p, as far as there is room. p may be nil.
func Add[T any](f *Footprint, p *T) {
	for at := uintptr(0); p != nil && at < unsafe.Sizeof(*p) && f.n < len(f.lines); at += 64 {
		f.lines[f.n] = unsafe.Add(unsafe.Pointer(p), at)
		f.n++
	}
}

// Prefetch starts to load the lines.
func (f *Footprint) Prefetch() {
	for _, p := range f.lines[:f.n] {
		PrefetchBytes(p, 1)
	}
}
