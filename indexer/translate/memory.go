package translate

import (
	"maps"
	"unsafe"
)

// allocate returns n values without pointers, whose content is undefined. A nil Memory stands for the Go heap.
func allocate[T any](m *Memory, n int) []T {
	if m == nil {
		return make([]T, n)
	}
	return unsafe.Slice((*T)(m.alloc(n*int(unsafe.Sizeof(*new(T))))), n)
}

// release frees a result of allocate.
func release[T any](m *Memory, s []T) {
	if m != nil && len(s) > 0 {
		m.release(unsafe.Pointer(&s[0]), len(s)*int(unsafe.Sizeof(s[0])))
	}
}

// shrunk returns m, or a copy of m if it has become much smaller than its peak size. A Go map never releases the memory
// of deleted entries.
func shrunk[V any](m map[uint64]V, peak *int) map[uint64]V {
	if *peak < 4*len(m)+256 {
		return m
	}
	*peak = len(m)
	return maps.Collect(maps.All(m))
}

// reuseShared is reuse for a buffer of Scratch. A node has only one Scratch for each loop, so the buffer may keep the
// size that a long prompt needs.
func reuseShared[T any](s []T) []T {
	if cap(s) > 1<<15 {
		return nil
	}
	return s[:0]
}

// reuse empties a buffer for reuse. It releases the buffer instead if a large batch has grown it.
func reuse[T any](s []T) []T {
	if cap(s) > 1024 {
		return nil
	}
	clear(s)
	return s[:0]
}
