//go:build (amd64 || arm64) && !purego

package cpucache

import "unsafe"

// PrefetchBytes starts to load n bytes at p, and at least one. An invalid address is harmless.
//
//go:noescape
func PrefetchBytes(p unsafe.Pointer, n int)
