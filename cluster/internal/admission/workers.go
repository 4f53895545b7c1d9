package admission

import (
	"encoding/binary"
	"slices"
	"sort"

	"github.com/zeebo/xxh3"
)

// WorkerSet names late workers in four bytes each, so that a full node can send it often: their sorted hashes,
// big-endian. The empty set stands for any worker.
type WorkerSet string

// NewWorkerSet returns the set of the given instance IDs.
func NewWorkerSet(workers []string) WorkerSet {
	hashes := make([]uint32, len(workers))
	for i, id := range workers {
		hashes[i] = uint32(xxh3.HashString(id))
	}
	slices.Sort(hashes)
	var b []byte
	for _, h := range slices.Compact(hashes) {
		b = binary.BigEndian.AppendUint32(b, h)
	}
	return WorkerSet(b)
}

// MayHold reports false only for a worker that is not in the set.
func (s WorkerSet) MayHold(worker string) bool {
	want := uint32(xxh3.HashString(worker))
	at := func(i int) uint32 { return binary.BigEndian.Uint32([]byte(s[4*i : 4*i+4])) }
	i := sort.Search(len(s)/4, func(i int) bool { return at(i) >= want })
	return len(s) < 4 || i < len(s)/4 && at(i) == want
}
