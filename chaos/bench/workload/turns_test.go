package workload

import (
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/mock/trace"
)

func TestPreviousTurnsIgnoreAPartialBlockAndASharedFirstOne(t *testing.T) {
	tr := &trace.Trace{TokensPerID: 10, Requests: []trace.Request{
		{Input: 15, IDs: []uint32{0, 1}},
		{Input: 25, IDs: []uint32{0, 2, 3}},
		{Input: 40, IDs: []uint32{0, 2, 4, 5}},
		{Input: 45, IDs: []uint32{0, 2, 4, 5, 6}},
		{Input: 35, IDs: []uint32{0, 2, 4, 7}}, // an edit of the third
	}}
	if got, want := PreviousTurns(tr), []int{-1, -1, 1, 2, 1}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
