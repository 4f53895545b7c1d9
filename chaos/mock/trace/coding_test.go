package trace

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestCodingSessionsShareToolsAndEarlierTurns(t *testing.T) {
	got := FromCoding([]CodingSession{
		{Shared: 25, Turns: [][4]float64{{45, 1, 0, 0}, {50, 2, 39, 3}, {31, 3, 0, 1}}},
		{Shared: 10, Turns: [][4]float64{{20, 4, 0, 0}}},
	}, 10)
	want := []Request{
		{Input: 45, Output: 1, IDs: []uint32{0, 1, 2, 3}},
		{Time: 2 * time.Second, Session: 1, Input: 20, Output: 4, IDs: []uint32{0, 7}},
		{Time: 3 * time.Second, Turn: 1, Input: 50, Output: 2, IDs: []uint32{0, 1, 2, 4, 5}},
		{Time: 4 * time.Second, Turn: 2, Input: 31, Output: 3, IDs: []uint32{0, 1, 6}},
	}
	if diff := cmp.Diff(want, got.Requests); diff != "" {
		t.Error(diff)
	}
}
