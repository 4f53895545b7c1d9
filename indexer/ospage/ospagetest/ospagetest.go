// Package ospagetest emulates kernels with other page sizes.
package ospagetest

import (
	"fmt"
	"syscall"
	"testing"
	"unsafe"

	"github.com/kvcluster/kvcluster/indexer/ospage"
)

// Run runs f as a subtest on the running kernel, and on emulated ones with pages of 4, 16 and
// 64 KiB. Like Linux, these refuse an unaligned address and round the length up.
func Run(t *testing.T, f func(*testing.T, ospage.Kernel)) {
	t.Run("system", func(t *testing.T) { f(t, ospage.System()) })
	for _, size := range []int{4 << 10, 16 << 10, 64 << 10} {
		discard := func(b []byte) error {
			start := unsafe.SliceData(b)
			if uintptr(unsafe.Pointer(start))%uintptr(size) != 0 {
				return syscall.EINVAL
			}
			clear(unsafe.Slice(start, (len(b)+size-1)/size*size))
			return nil
		}
		t.Run(fmt.Sprintf("%dKiB", size>>10), func(t *testing.T) { f(t, ospage.Kernel{PageSize: size, Discard: discard}) })
	}
}
