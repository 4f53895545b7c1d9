//go:build !race && !purego

package tree

import "unsafe"

// prefetch prefetches 64-byte cache lines, starting at p. lines must be at least 1.
//
//go:noescape
func prefetch(p unsafe.Pointer, lines int)
