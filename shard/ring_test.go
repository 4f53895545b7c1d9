package shard

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

// atRing returns the fraction of the partitions whose owners include the ring's owner.
func atRing(t *testing.T, members []Member, p Placement) float64 {
	members = slices.SortedFunc(slices.Values(members), func(a, b Member) int { return cmp.Compare(a.Name, b.Name) })
	ring, err := ringOwners(uint32(len(p.Owners)), members)
	if err != nil {
		t.Fatal(err)
	}
	n := 0
	for part, owners := range p.Owners {
		if slices.Contains(owners, members[ring[part]].Name) {
			n++
		}
	}
	return float64(n) / float64(len(p.Owners))
}

// settle carries out steps until there are none, and counts the replicas that they made.
func settle(t *testing.T, cfg PlaceConfig, members []Member, now Placement) (_ Placement, moves int) {
	for range 1000 {
		next := place(t, cfg, members, &now)
		if slices.EqualFunc(next.Owners, now.Owners, slices.Equal) {
			return now, moves
		}
		now, moves = next, moves+countMoves(now, next)
	}
	t.Fatal("placement does not converge")
	return now, moves
}

func TestMembershipChangesFollowTheRing(t *testing.T) {
	for _, format := range []string{"n%d", "kvcluster-%d", "10.0.0.%d", "gpu-%02d.rack", "node%d", "kv-%d"} {
		var members []Member
		for i := range 8 {
			members = append(members, Member{Name: fmt.Sprintf(format, i+1)})
		}
		for replicas := 1; replicas <= 3; replicas++ {
			for _, sizes := range [][]int{{2, 3, 4, 5, 6, 7, 8}, {8}, {3, 8}, {2, 3, 4, 5, 6, 7, 8, 7, 6, 5}} {
				cfg := PlaceConfig{Partitions: 256, Replicas: replicas, MaxMoves: 32}
				now, size, moves, least := place(t, cfg, members[:1], nil), 1, 0, 0.0
				for _, next := range sizes {
					var n int
					now, n = settle(t, cfg, members[:next], now)
					// The members that join or leave have this share of the larger cluster.
					larger := max(size, next)
					least += float64(256*min(replicas, larger)*(larger-min(size, next))) / float64(larger)
					size, moves = next, moves+n
				}
				share := atRing(t, members[:size], now)
				if share < 0.8 || float64(moves) > 1.5*least {
					t.Errorf("%s, R=%d, sizes %v: %.2f at the ring's owner after %d moves, of at least %.0f", format, replicas, sizes, share, moves, least)
				}
			}
		}
	}
}

// Earlier releases balanced without regard to the ring, and an upgrade must not move their maps.
func TestTheRingAloneMovesNothing(t *testing.T) {
	members, now := nodes(8), Placement{}
	for _, i := range rand.New(rand.NewPCG(1, 2)).Perm(256) {
		now.Owners = append(now.Owners, []string{members[i%4].Name, members[4+i/4%4].Name})
	}
	if share := atRing(t, members, now); share > 0.4 {
		t.Fatalf("%.2f of a random placement is at the ring's owner", share)
	}
	if _, moves := settle(t, PlaceConfig{Partitions: 256, Replicas: 2}, members, now); moves > 0 {
		t.Errorf("%d replicas moved", moves)
	}
}
