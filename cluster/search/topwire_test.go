package search

import (
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// exampleTops returns two successive tops of an owner.
func exampleTops() (first, second *top) {
	var a readResponse
	a.scores.Scores.Add(70, 2, 3, 3, 3)
	scores := appendResult(nil, &a)
	first = &top{topPosition: topPosition{series: 1, version: 1}, exits: newExitFilter(0), unreadable: indexer.SlotSet{6}}
	first.succeed(nil, []topPrefix{{prefixID: prefixID{3, 7}, scores: scores}})
	second = &top{topPosition: topPosition{series: 1, logged: 2}, exits: first.exits, added: []uint64{8, 9}}
	second.succeed(first, []topPrefix{first.prefixes[0], {prefixID: prefixID{4, 5}, scores: scores}})
	return first, second
}

func FuzzTopUpdate(f *testing.F) {
	first, second := exampleTops()
	for _, base := range []topPosition{{}, first.topPosition, second.topPosition, {series: 1, logged: 5}} {
		f.Add(appendTopUpdate(nil, second, base, time.Millisecond), appendTopPosition(nil, &top{topPosition: base}))
	}
	f.Fuzz(func(t *testing.T, update, request []byte) {
		base, next := exampleTops()
		position, _ := decodeTopPosition(request)
		appendTopUpdate(nil, next, position, 0)

		got, _, err := decodeTopUpdate(update, base, time.Second)
		if err != nil || got == nil {
			return
		}
		var hashes sequenceHashes
		hashes.reset([]uint64{1, 2, 7, 5, 6}, true)
		got.covering(&hashes)
		got.changed = 1
		for i := range got.prefixes {
			got.prefixes[i].changed = 1
		}
		again, rest, err := decodeTopUpdate(appendTopUpdate(nil, got, topPosition{}, time.Second), nil, time.Second)
		if err != nil || len(rest) != 0 || again.taken != got.taken {
			t.Fatalf("%+v became %+v, %v", got, again, err)
		}
		same := func(a, b topPrefix) bool { return a.prefixID == b.prefixID && slices.Equal(a.scores, b.scores) }
		if !slices.EqualFunc(got.prefixes, again.prefixes, same) {
			t.Fatalf("%+v became %+v", got.prefixes, again.prefixes)
		}
	})
}
