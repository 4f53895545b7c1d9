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
		if got := new(RankHeadroom).Limit(minRanks, c.usage, c.ranks); got != c.want {
			t.Errorf("%s: the limit is %d, want %d", c.name, got, c.want)
		}
	}
}

func TestOverfullNodeReplacesRanksButForgetsAMassRemoval(t *testing.T) {
	u := Usage{Budget: 256 * mib, Needed: 700 * mib}
	var headroom RankHeadroom
	headroom.Note(12_000)
	if got := headroom.Limit(12_000, u, 11_990); got != 12_000 {
		t.Errorf("after 10 removals, the limit is %d", got)
	}
	if got := headroom.Limit(12_000, u, 0); got != 160 {
		t.Errorf("after all were removed, the limit is %d", got)
	}
}

// The fleet has more ranks than the reserve, and its blocks fill the node.
func TestFullNodeAddsEnginesToALargeFleet(t *testing.T) {
	const fleet, reserve = 2000, 1280
	full := Usage{Budget: 2048 * mib, Needed: 1780 * mib, Index: 900 * mib, Ingest: 600 * mib}
	for name, limit := range map[string]int{"while it had room": 14_000, "at an earlier release": 0} {
		ranks := fleet
		for ; ranks < 3*fleet; ranks++ {
			headroom := new(RankHeadroom) // a restart must not renew the reserve
			if headroom.Outdated(limit, full, ranks) {
				limit = headroom.Limit(limit, full, ranks)
			}
			if ranks >= limit {
				break
			}
		}
		if ranks != fleet+reserve {
			t.Errorf("with the limit that it had %s, the node takes %d further ranks, want %d", name, ranks-fleet, reserve)
		}
	}
}

func TestReachedRankLimitIsCommitted(t *testing.T) {
	u := Usage{Budget: 256 * mib, Needed: 200 * mib}
	if !new(RankHeadroom).Outdated(301, u, 300) {
		t.Error("the node refuses a rank that its committed limit admits")
	}
}

func TestRankLimitFollowsAFillingNodeWithFewCommits(t *testing.T) {
	const ranks, seconds = 1000, 3600
	rng := rand.New(rand.NewPCG(1, 2))
	var headroom RankHeadroom
	committed, commits := 0, 0
	for second := range uint64(seconds) {
		u := Usage{Budget: 8000*mib + rng.Uint64N(100*mib)} // neighbors come and go
		u.Index = min(10*second, 6600)*mib + rng.Uint64N(100*mib)
		u.Needed = u.Index + 200*mib
		if headroom.Outdated(committed, u, ranks) {
			committed = headroom.Limit(committed, u, ranks)
			commits++
		}
		free := max(0, int(u.Usable())-int(u.Needed))
		if second < 500 && (committed-ranks)*rankBytes > free*5/4 || committed < u.reservedRanks() {
			t.Fatalf("after %d s, the limit is %d with %d MiB free", second, committed, free/mib)
		}
	}
	reserve := Usage{Budget: 8100 * mib}.reservedRanks()
	if commits > 30 || committed > ranks+reserve*5/4 { // a limit may be a quarter of its room too high
		t.Errorf("%d commits in an hour, the last of %d ranks", commits, committed)
	}
}
