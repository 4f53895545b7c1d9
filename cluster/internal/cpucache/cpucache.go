// Package cpucache loads memory into the CPU cache ahead of its use. The state of a worker is
// cold when its next batch arrives, because thousands of others have come in between.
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
