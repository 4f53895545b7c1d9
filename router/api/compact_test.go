package api

import (
	"reflect"
	"testing"
)

var sampleScores = RankScores{
	Table: NewRankTable([]RankID{{"a", 0}, {"a", 300}, {"b\n", 0}, {"7", 1}}), Stale: true,
	Runs: []Run{{0, 2, Tiers{16, 16, 16}}, {3, 4, Tiers{0, 4096, 1 << 33}}},
}

func sampleWithDoubts() *RankScores {
	s := sampleScores
	s.Doubts = []RankDoubt{{Reason: "dead", TooLow: true, Bits: []byte{0b0100}}, {Reason: "no_removals", TooHigh: true, All: true}}
	return &s
}

func TestDoubtsSurviveBothEncodings(t *testing.T) {
	want := sampleWithDoubts()
	compact, err := ParseCompactScores(want.AppendCompact(nil, 0), nil)
	if err != nil || !reflect.DeepEqual(compact, want) {
		t.Fatalf("got %+v, %v", compact, err)
	}
	json := Scores{
		Instances: map[string]Score{"a": {GPU: 16, DP: map[string]uint64{"0": 16, "300": 16}}},
		Doubts:    []Doubt{{Reason: "dead", TooLow: true, Instances: []string{"b\n"}}, {Reason: "no_removals", TooHigh: true, All: true}},
	}
	for _, s := range []*RankScores{compact, json.ByRank()} {
		for i := range 3 {
			if low, high := s.InDoubt(i); low != (s.Table.Ranks[i].Instance == "b\n") || !high {
				t.Errorf("%v: too low %t, too high %t", s.Table.Ranks[i], low, high)
			}
		}
	}
}

func TestCompactScoresNeedTheirTable(t *testing.T) {
	table := sampleScores.Table
	full, short := sampleScores.AppendCompact(nil, 0), sampleScores.AppendCompact(nil, table.ID)
	if got, err := ParseCompactScores(full, nil); err != nil || !reflect.DeepEqual(*got, sampleScores) {
		t.Errorf("with the table: %+v, %v", got, err)
	}
	if got, err := ParseCompactScores(short, table); err != nil || !reflect.DeepEqual(*got, sampleScores) || got.Table != table {
		t.Errorf("without the table: %+v, %v", got, err)
	}
	for _, other := range []*RankTable{nil, NewRankTable([]RankID{{"a", 0}, {"a", 300}, {"b\n", 0}, {"7", 2}})} {
		if got, err := ParseCompactScores(short, other); err == nil {
			t.Errorf("read by table %v: %+v", other, got)
		}
	}
	if got, err := ParseCompactScores(full[:len(full)-1], nil); err == nil {
		t.Errorf("truncated: %+v", got)
	}
}

func sampleWithPrefixes() *RankScores {
	s := sampleScores
	s.Runs = []Run{{0, 2, Tiers{}}, {3, 4, Tiers{16, 32, 64}}}
	s.External = []uint64{0, 32}
	s.Prefixes = []Prefixes{{FullAttention: 1024}, {FullAttention: 16, CPU: 32, Disk: 1, External: 1 << 33}}
	return &s
}

func TestCompactScoresCarryPrefixes(t *testing.T) {
	noHolder := &RankScores{Table: sampleScores.Table, Runs: []Run{}, Prefixes: []Prefixes{}}
	for _, want := range []*RankScores{sampleWithPrefixes(), noHolder} {
		body := want.AppendCompact(nil, 0)
		if got, err := ParseCompactScores(body, nil); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%+v, %v, want %+v", got, err, want)
		}
		if got, err := ParseCompactScores(body[:len(body)-1], nil); err == nil {
			t.Errorf("truncated: %+v", got)
		}
	}
}

func TestByRankConvertsPrefixes(t *testing.T) {
	score := Score{GPU: 16, CPU: 32, Disk: 32, DP: map[string]uint64{"0": 16}}
	if s := (&Scores{Instances: map[string]Score{"w": score}}).ByRank(); s.Prefixes != nil {
		t.Errorf("prefixes of a response without them: %v", s.Prefixes)
	}
	score.Prefixes = map[string]Prefixes{"0": {FullAttention: 48, CPU: 32}, "1": {FullAttention: 64}}
	s := (&Scores{Instances: map[string]Score{"w": score}}).ByRank()
	want := &RankScores{
		Table:    &RankTable{Ranks: []RankID{{"w", 0}, {"w", 1}}},
		Runs:     []Run{{0, 1, Tiers{16, 32, 32}}, {1, 2, Tiers{}}},
		Prefixes: []Prefixes{score.Prefixes["0"], score.Prefixes["1"]},
	}
	if !reflect.DeepEqual(s, want) {
		t.Errorf("%+v, want %+v", s, want)
	}
}

func FuzzParseCompactScores(f *testing.F) {
	f.Add(sampleScores.AppendCompact(nil, 0))
	f.Add(sampleScores.AppendCompact(nil, sampleScores.Table.ID))
	f.Add(sampleWithPrefixes().AppendCompact(nil, 0))
	f.Add(sampleWithDoubts().AppendCompact(nil, 0))
	f.Fuzz(func(t *testing.T, body []byte) {
		s, err := ParseCompactScores(body, sampleScores.Table)
		if err != nil {
			return
		}
		if s.Prefixes != nil && len(s.Prefixes) != len(s.Runs) {
			t.Fatalf("%d prefixes for %d runs", len(s.Prefixes), len(s.Runs))
		}
		end := 0
		for _, r := range s.Runs {
			if r.First < end || r.End < r.First || r.End > len(s.Table.Ranks) || r.CPU < r.GPU || r.Disk < r.CPU {
				t.Fatalf("run %+v after %d, of %d ranks", r, end, len(s.Table.Ranks))
			}
			end = r.End
		}
	})
}

func TestByRankGivesLowerTiersToTheLikeliestRank(t *testing.T) {
	for _, c := range []struct {
		score Score
		want  map[uint32]Tiers
	}{
		{Score{GPU: 100, CPU: 200, Disk: 300, DP: map[string]uint64{"0": 100, "1": 50}}, map[uint32]Tiers{0: {100, 200, 300}, 1: {50, 50, 50}}},
		{Score{GPU: 64, CPU: 2048, Disk: 2048, DP: map[string]uint64{"0": 64, "1": 0}}, map[uint32]Tiers{0: {64, 64, 64}, 1: {0, 2048, 2048}}},
		{Score{Disk: 32, DP: map[string]uint64{"3": 0}}, map[uint32]Tiers{3: {0, 0, 32}}},
	} {
		s, got := (&Scores{Instances: map[string]Score{"w": c.score}}).ByRank(), map[uint32]Tiers{}
		for _, r := range s.Runs {
			got[s.Table.Ranks[r.First].Rank] = r.Tiers
		}
		if !reflect.DeepEqual(got, c.want) {
			t.Errorf("%+v: %v, want %v", c.score, got, c.want)
		}
	}
}
