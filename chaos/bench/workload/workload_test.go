package workload

import (
	"errors"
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
