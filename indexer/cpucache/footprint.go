package cpucache

import "unsafe"

// Footprint lists the cache lines that a repeated operation touches. Prefetching it costs no dependent loads and
// needs no locks. Outdated entries are harmless. Add must not run concurrently with other uses of a Footprint.
type Footprint struct {
	lines [14]unsafe.Pointer // one address per cache line
	n     int                // entries of lines in use
}

// Add appends the cache lines of *p until the footprint is full. p may be nil.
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
