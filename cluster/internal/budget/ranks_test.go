package budget

import (
	"math/rand/v2"
	"testing"
)

func TestRankLimit(t *testing.T) {
	for _, c := range []struct {
		name        string
		usage       Usage
		ranks, want int
	}{
		{"empty", Usage{Budget: 256 * mib, Needed: 70 * mib}, 0, 904},
		{"idle ranks count as if they were connected", Usage{Budget: 256 * mib, Needed: 90 * mib}, 900, 904},
		{"blocks keep their memory", Usage{Budget: 256 * mib, Needed: 120 * mib, Index: 30 * mib, Ingest: 20 * mib}, 1, 404},
		{"ranks take more than planned", Usage{Budget: 256 * mib, Needed: 190 * mib}, 300, 304},
		{"a full node has a reserve", Usage{Budget: 256 * mib, Needed: 224 * mib, Index: 150 * mib}, 1, 160},
		{"a tiny node too", Usage{Budget: 64 * mib, Needed: 70 * mib}, 0, minRanks},
		{"more ranks than fit", Usage{Budget: 256 * mib, Needed: 700 * mib}, 12_000, 12_000},
	} {
		if got := new(RankRoom).Limit(c.usage, c.ranks); got != c.want {
			t.Errorf("%s: the limit is %d, want %d", c.name, got, c.want)
		}
	}
}

func TestOverfullNodeReplacesRanksButForgetsAMassRemoval(t *testing.T) {
	u := Usage{Budget: 256 * mib, Needed: 700 * mib}
	var room RankRoom
	room.Note(12_000)
	if got := room.Limit(u, 11_990); got != 12_000 {
		t.Errorf("after 10 removals, the limit is %d", got)
	}
	if got := room.Limit(u, 0); got != 160 {
		t.Errorf("after all were removed, the limit is %d", got)
	}
}

func TestRankLimitFollowsAFillingNodeWithFewCommits(t *testing.T) {
	const ranks, seconds = 1000, 3600
	rng := rand.New(rand.NewPCG(1, 2))
	var room RankRoom
	committed, commits := 0, 0
	for second := range uint64(seconds) {
		u := Usage{Budget: 8000*mib + rng.Uint64N(100*mib)} // neighbors come and go
		u.Index = min(10*second, 6600)*mib + rng.Uint64N(100*mib)
		u.Needed = u.Index + 200*mib
		if room.Outdated(committed, u, ranks) {
			committed = room.Limit(u, ranks)
			commits++
		}
		free := max(0, int(u.Usable())-int(u.Needed))
		if second < 500 && (committed-ranks)*rankBytes > free*5/4 || committed < u.reservedRanks() {
			t.Fatalf("after %d s, the limit is %d with %d MiB free", second, committed, free/mib)
		}
	}
	if commits > 30 || committed > 6000 {
		t.Errorf("%d commits in an hour, the last of %d ranks", commits, committed)
	}
}
