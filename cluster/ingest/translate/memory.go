package translate

import "unsafe"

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
