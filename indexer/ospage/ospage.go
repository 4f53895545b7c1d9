// Package ospage returns mapped memory to the kernel in whole pages of the running system.
//
// The kernel rounds the length of a discarded range up to its page size, which is 4, 16 or
// 64 KiB on arm64. A range that is cut for a smaller page would take live memory with it.
package ospage

import (
	"os"
	"unsafe"
)

// Kernel is the memory interface of an operating system.
type Kernel struct {
	// PageSize is in bytes, and a power of two.
	PageSize int
	// Discard is madvise(MADV_DONTNEED). Only Release should call it.
	Discard func([]byte) error
}

// System returns the running kernel.
func System() Kernel { return Kernel{PageSize: os.Getpagesize(), Discard: discard} }

// Release returns the pages that lie wholly inside b to the kernel, and reports their size in
// bytes. They stay accessible and read as zero. b is private anonymous memory outside the Go heap.
func (k Kernel) Release(b []byte) int {
	skip := int(-uintptr(unsafe.Pointer(unsafe.SliceData(b))) & uintptr(k.PageSize-1))
	n := (len(b) - skip) &^ (k.PageSize - 1)
	if n <= 0 || k.Discard(b[skip:skip+n]) != nil {
		return 0
	}
	return n
}
