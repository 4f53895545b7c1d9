//go:build !amd64 || race

package tree

import "unsafe"

func prefetch(unsafe.Pointer, int) {}
