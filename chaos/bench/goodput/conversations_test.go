package goodput

import (
	"slices"
	"testing"
)

func TestModelledMemoryScoresOnlyWhatTheRouterKnows(t *testing.T) {
	var turns []request
	for i, input := range []int{2049, 2305, 3073, 3329, 3585, 3841, 4097} {
		turns = append(turns, request{input: input, blocks: extend(nil, input, constant(1)), back: min(i, 1)})
	}
	c := newConversations(turns, newServed())
	for _, step := range []struct {
		name        string
		turn        int
		exact, want []int32 // want is nil if the turn is tokenized
	}{
		{"the first turn", 0, []int32{0, 0}, nil},
		{"the second", 1, []int32{2048, 128}, []int32{2049, 128}},
		{"a third that starts a refresh", 2, []int32{2304, 2304}, []int32{2305, 2048}},
		{"after that refresh", 3, []int32{3072, 2304}, []int32{3073, 2304}},
		{"evicted", 4, []int32{2944, 0}, nil},
		{"moved by another replica", 6, []int32{3584, 3840}, nil},
	} {
		scores := []score{{reusable: step.exact[0]}, {reusable: step.exact[1]}}
		remembered := c.score(step.turn, scores)
		if got := []int32{scores[0].reusable, scores[1].reusable}; remembered != (step.want != nil) || remembered && !slices.Equal(got, step.want) {
			t.Errorf("%s: remembered %v, scores %v; want %v", step.name, remembered, got, step.want)
		}
		c.output(step.turn, 0)
	}
}
