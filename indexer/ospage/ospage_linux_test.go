package ospage_test

import (
	"bytes"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/indexer/ospage"
	"github.com/kvcluster/kvcluster/indexer/ospage/ospagetest"
)

func TestReleaseTakesOnlyWholePages(t *testing.T) {
	ospagetest.Run(t, func(t *testing.T, k ospage.Kernel) {
		page := k.PageSize
		mapped, err := unix.Mmap(-1, 0, 5*page, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
		if err != nil {
			t.Fatal(err)
		}
		defer unix.Munmap(mapped)
		mem := mapped[-uintptr(unsafe.Pointer(&mapped[0]))%uintptr(page):][:4*page]
		edges := []int{0, 1, page / 2, page - 1, page, page + 1, 2*page - 1, 2 * page, 3*page + page/16, 4 * page}
		for i, from := range edges {
			for _, to := range edges[i:] {
				want := bytes.Repeat([]byte{1}, len(mem))
				copy(mem, want)
				for at := 0; at < len(want); at += page {
					if from <= at && at+page <= to {
						clear(want[at : at+page])
					}
				}
				got, zeros := k.Release(mem[from:to]), bytes.Count(want, []byte{0})
				if got != zeros || !bytes.Equal(mem, want) {
					t.Errorf("[%d:%d]: %d bytes reported and %d discarded, want %d", from, to, got, bytes.Count(mem, []byte{0}), zeros)
				}
			}
		}
	})
}
