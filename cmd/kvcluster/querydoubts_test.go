package main

import (
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
)

func TestQueryNamesTheWorkersInDoubt(t *testing.T) {
	var out strings.Builder
	err := printScores(&out, api.Scores{Doubts: []api.Doubt{
		{Reason: "dead", TooLow: true, Instances: strings.Split("a b c d e f g", " ")},
		{Reason: "no_removals", TooHigh: true, All: true},
	}}, 16)
	const want = "IN DOUBT (dead): scores may be too low for a, b, c, d, e and 2 more\n" +
		"IN DOUBT (no_removals): scores may be too high for all workers\n"
	if err != nil || !strings.HasPrefix(out.String(), want) {
		t.Errorf("got %q, %v", out.String(), err)
	}
}
