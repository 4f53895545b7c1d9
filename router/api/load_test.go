package api

import (
	"strings"
	"testing"
)

func TestEventBalance(t *testing.T) {
	member := func(weight float64, bytes uint64) Member {
		return Member{Alive: true, Phase: "active", Weight: weight, Load: &NodeLoad{EventBytes: bytes}}
	}
	for name, c := range map[string]struct {
		members []Member
		want    float64
	}{
		"one reads all": {[]Member{member(1, 90), member(1, 0), member(0, 0)}, 3},
		"by weight":     {[]Member{member(2, 60), member(1, 30), {Phase: "active"}}, 1},
		"idle":          {[]Member{member(1, 0)}, 0},
		"unknown":       {[]Member{member(1, 9), {Alive: true, Phase: "active"}}, 0},
	} {
		if got := EventBalance(c.members); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestNearlyFullNamesTheRemedy(t *testing.T) {
	for remedy, load := range map[string]NodeLoad{
		"": {Loop: 0.79}, "--loops": {Loop: 0.8}, "--lanes": {Loop: 1, Lane: 0.9}, "more CPU, or": {Loop: 1, CPU: 0.9}, "faster card": {Card: 0.9},
	} {
		got := Diagnose(&Status{Readiness: Readiness{Ready: true}}, []Member{{Name: "n1", Alive: true, Load: &load}}, nil)
		if (len(got) == 0) != (remedy == "") || len(got) > 0 && (got[0].Kind != "nearly_full" || !strings.Contains(got[0].Text, remedy)) {
			t.Errorf("%+v: %v", load, got)
		}
	}
}

func TestMemoryLowNamesTheNearerLimit(t *testing.T) {
	for remedy, load := range map[string]NodeLoad{
		"": {MemoryFill: 0.84}, "more memory": {MemoryFill: 0.85}, "--memory-limit": {MemoryFill: 0.9, IndexLimit: 1 << 30},
	} {
		got := Diagnose(&Status{Readiness: Readiness{Ready: true}}, []Member{{Name: "n1", Alive: true, Load: &load}}, nil)
		if (len(got) == 0) != (remedy == "") || len(got) > 0 && (got[0].Kind != "memory_low" || !strings.Contains(got[0].Text, remedy)) {
			t.Errorf("%+v: %v", load, got)
		}
	}
}

func TestRankLimitNamesTheMembersThatRefuse(t *testing.T) {
	workers := []Worker{{Listeners: map[string]Listener{"0": {}, "1": {}}}}
	members := []Member{
		{Name: "old", Alive: true},
		{Name: "large", Alive: true, MaxRanks: 3},
		{Name: "small", Alive: true, MaxRanks: 2},
		{Name: "dead", MaxRanks: 1},
	}
	var got []string
	for _, p := range Diagnose(&Status{}, members, workers) {
		if p.Kind == "rank_limit" {
			got = append(got, p.Text)
		}
	}
	const want = `small has no memory for more than 2 ranks, so new ones are refused: unregister workers that are gone, or give it more memory
dead has no memory for more than 2 ranks, so new ones are refused: unregister workers that are gone, or restart or remove that dead node`
	if got := strings.Join(got, "\n"); got != want {
		t.Errorf("got\n%s", got)
	}
}
