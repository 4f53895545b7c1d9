package workload

import (
	"errors"
	"math"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/router/api"
)

func TestQueryCheck(t *testing.T) {
	q := Query{Want: map[string]int{"1": 32}}
	for response, right := range map[string]bool{
		`{"1":{"longest_matched":32},"2":{"longest_matched":0}}`: true, `{"1":{"longest_matched":16}}`: false,
		`{"1":{"longest_matched":32},"2":{"longest_matched":16}}`: false, `{}`: false,
	} {
		if _, err := q.Check(Response{Instances: []byte(response)}); errors.Is(err, bench.ErrWrongAnswers) == right {
			t.Errorf("%s: %v", response, err)
		}
	}
}

func TestClusterTraceHasTheGivenPrompts(t *testing.T) {
	c := Config{Blocks: 2_000_000, BlockSize: 16, Prompts: []int{75, 25}, ChangePrompts: true}
	requests := traceOf(c)
	w := Work{Trace: requests}
	if first, largest := w.FirstIDs(); first != 4 || math.Abs(float64(largest)/float64(len(requests.Requests))-0.375) > 0.06 {
		t.Errorf("%d first ids, the most frequent in %d of %d requests", first, largest, len(requests.Requests))
	}
}

func TestCheckBest(t *testing.T) {
	q := Query{Want: map[string]int{"a": 48, "b": 32, "c": 32, "d": 16}}
	type scores = map[string]api.Score
	for _, c := range []struct {
		got   scores
		right bool
	}{
		{scores{"a": {Longest: 48}, "b": {Longest: 32}}, true},
		{scores{"a": {Longest: 48}, "c": {Longest: 32}}, true},
		{scores{"a": {Longest: 48}, "d": {Longest: 16}}, false},
		{scores{"a": {Longest: 48}, "d": {Longest: 32}}, false},
		{scores{"a": {Longest: 48}}, false},
	} {
		if err := q.CheckBest(c.got, 2); (err == nil) != c.right {
			t.Errorf("%v: %v", c.got, err)
		}
	}
}
