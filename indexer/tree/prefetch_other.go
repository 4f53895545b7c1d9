//go:build !amd64 || race || purego

package tree

import "unsafe"

func prefetch(unsafe.Pointer, int) {}
