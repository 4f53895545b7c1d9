//go:build !(amd64 || arm64) || purego

package cpucache

import "unsafe"

// PrefetchBytes does nothing on this architecture.
func PrefetchBytes(unsafe.Pointer, int) {}
