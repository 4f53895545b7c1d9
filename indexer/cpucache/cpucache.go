// Package cpucache prefetches memory into the CPU cache. The state of a worker is cold when its next batch
// arrives, because the batches of thousands of other workers have been processed in between.
//
// A prefetch is only a hint to the CPU, so it needs no lock on the memory. The package has no shared state.
package cpucache

import "unsafe"

// Prefetch starts to load *p. It does not wait, and accepts nil.
func Prefetch[T any](p *T) { PrefetchBytes(unsafe.Pointer(p), int(unsafe.Sizeof(*p))) }

// PrefetchFront starts to load the beginning of s, up to limit bytes.
func PrefetchFront[T any](s []T, limit int) {
	if len(s) > 0 {
		PrefetchBytes(unsafe.Pointer(&s[0]), min(limit, len(s)*int(unsafe.Sizeof(s[0]))))
	}
}
