package link

import "slices"

const (
	// reorderWindow is how many later requests may overtake a request before it counts as a duplicate.
	reorderWindow = 1024
	// rememberedBoots is the number of a peer's processes whose requests are remembered.
	rememberedBoots = 8
)

// seenRequests records the requests of a peer's latest processes, the most recently active one last.
type seenRequests []*bootRequests

type bootRequests struct {
	boot  uint64
	floor uint64   // IDs up to this one count as seen
	ids   []uint64 // the seen IDs above floor, sorted
}

// add records a request, and reports whether it is new.
func (s *seenRequests) add(boot, id uint64) bool {
	b := s.touch(boot)
	at, seen := slices.BinarySearch(b.ids, id)
	if seen || id <= b.floor {
		return false
	}
	b.ids = slices.Insert(b.ids, at, id)
	if len(b.ids) == 2*reorderWindow {
		b.floor = b.ids[reorderWindow-1]
		b.ids = slices.Delete(b.ids, 0, reorderWindow)
	}
	return true
}

// touch returns the record of a process, and moves it to the end.
func (s *seenRequests) touch(boot uint64) *bootRequests {
	for i, b := range *s {
		if b.boot == boot {
			*s = append(slices.Delete(*s, i, i+1), b)
			return b
		}
	}
	if len(*s) == rememberedBoots {
		*s = slices.Delete(*s, 0, 1)
	}
	b := &bootRequests{boot: boot}
	*s = append(*s, b)
	return b
}
