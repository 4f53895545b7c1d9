package shard

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

func init() { testtier.SeedRapid() }

func nodes(n int) []Member {
	ms := make([]Member, n)
	for i := range ms {
		ms[i] = Member{Name: fmt.Sprintf("127.0.0.1:%d", i+1)} // names that end in digits would collide on the ring without ringOwners' suffix
	}
	return ms
}

func place(t interface{ Fatal(...any) }, cfg PlaceConfig, ms []Member, prev *Placement) Placement {
	p, err := Place(cfg, ms, prev)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// For any members, every partition has distinct owners, in different zones if there are enough. Without zones,
// loads are within the tolerance plus one partition. The order of the members does not matter.
func TestPlaceProperties(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(1, 20).Draw(t, "members")
		ms := nodes(n)
		zones := rapid.IntRange(0, 4).Draw(t, "zones")
		for i := range ms {
			if zones > 0 {
				ms[i].Zone = fmt.Sprint("z", i%zones)
			}
			ms[i].Weight = float64(rapid.IntRange(1, 4).Draw(t, "weight"))
		}
		cfg := PlaceConfig{Partitions: uint32(rapid.SampledFrom([]int{64, 100, 256, 512}).Draw(t, "partitions")), Replicas: rapid.IntRange(1, 3).Draw(t, "replicas")}
		p := place(t, cfg, ms, nil)
		shuffled := slices.Clone(ms)
		slices.Reverse(shuffled)
		if again := place(t, cfg, shuffled, nil); !reflect.DeepEqual(p, again) {
			t.Fatal("the order of members changed the placement")
		}
		checkOwners(t, cfg, ms, p)
		if zones == 0 {
			checkBalance(t, cfg, ms, p, 0.10)
		}
	})
}

// checkOwners checks that each partition has distinct owners, in as many zones as possible.
func checkOwners(t interface{ Fatalf(string, ...any) }, cfg PlaceConfig, ms []Member, p Placement) {
	want, zoneOf, zones := min(cfg.Replicas, len(ms)), map[string]string{}, map[string]bool{}
	for _, m := range ms {
		zoneOf[m.Name], zones[m.Zone] = m.Zone, true
	}
	for part, owners := range p.Owners {
		if len(owners) != want || len(slices.Compact(slices.Clone(owners))) != want {
			t.Fatalf("partition %d has owners %v, want %d different ones", part, owners, want)
		}
		seen := map[string]bool{}
		for _, o := range owners {
			seen[zoneOf[o]] = true
		}
		if len(seen) < min(want, len(zones)) {
			t.Fatalf("partition %d: owners %v lie in %d zones of %d", part, owners, len(seen), len(zones))
		}
	}
}

// sharesOf returns each member's expected load. A member cannot own a partition twice, so its share is capped at
// most, the weight of all partitions. The other members divide the remainder.
func sharesOf(ms []Member, total, most float64) map[string]float64 {
	shares, rest := map[string]float64{}, total
	for again := true; again; {
		again = false
		weights := 0.0
		for _, m := range ms {
			if shares[m.Name] != most {
				weights += m.weight()
			}
		}
		for _, m := range ms {
			if shares[m.Name] == most {
				continue
			}
			if shares[m.Name] = rest * m.weight() / weights; shares[m.Name] >= most {
				shares[m.Name], rest, again = most, rest-most, true
				break
			}
		}
	}
	return shares
}

// checkBalance checks that no member exceeds its share by more than the tolerance plus one partition. With few
// partitions, a member of high weight may have to: each of its replicas would make any recipient fuller than it is.
func checkBalance(t interface{ Fatalf(string, ...any) }, cfg PlaceConfig, ms []Member, p Placement, tolerance float64) {
	load := map[string]float64{}
	var most, heaviest float64
	for part, owners := range p.Owners {
		w := weightOf(cfg, part)
		heaviest = max(heaviest, w)
		most += w
		for _, o := range owners {
			load[o] += w
		}
	}
	shares := sharesOf(ms, most*float64(len(p.Owners[0])), most)
	for _, from := range ms {
		if load[from.Name] <= shares[from.Name]*(1+tolerance)+heaviest+1e-9 {
			continue
		}
		for part, owners := range p.Owners {
			for _, to := range ms {
				movable := slices.Contains(owners, from.Name) && !slices.Contains(owners, to.Name)
				if movable && (load[to.Name]+weightOf(cfg, part))/to.weight() <= load[from.Name]/from.weight() {
					t.Fatalf("%s carries %.1f, its share is %.1f, and %s could take partition %d", from.Name, load[from.Name], shares[from.Name], to.Name, part)
				}
			}
		}
	}
}

func weightOf(cfg PlaceConfig, part int) float64 {
	if cfg.Weights == nil {
		return 1
	}
	return cfg.Weights[part]
}

// The large member carries 1.7 times its share. A small one would carry 2.25 times its share with one partition.
func TestLargeMemberKeepsWhatWouldOverloadASmallOne(t *testing.T) {
	cfg, ms := PlaceConfig{Partitions: 4, Replicas: 1}, append(nodes(5), Member{Name: "large", Weight: 4})
	before := Placement{Owners: [][]string{{"large"}, {"large"}, {"large"}, {ms[0].Name}}}
	after := place(t, cfg, ms, &before)
	if !reflect.DeepEqual(before, after) {
		t.Errorf("owners %v, want %v", after.Owners, before.Owners)
	}
	checkBalance(t, cfg, ms, after, 0.10)
}

// A join moves replicas only to the new member. A leave moves only the departing member's replicas.
func TestMinimalMovement(t *testing.T) {
	for _, n := range []int{1, 2, 3, 7, 15} {
		for _, r := range []int{1, 2, 3} {
			cfg := PlaceConfig{Partitions: 256, Replicas: r}
			before := place(t, cfg, nodes(n), nil)
			after := place(t, cfg, nodes(n+1), &before)
			joined := nodes(n + 1)[n].Name
			ideal := float64(256*min(r, n+1)) / float64(n+1)
			if moved := countMoves(before, after); float64(moved) > ideal*1.3+2 {
				t.Errorf("%d -> %d members, R=%d: %d copies moved, ideal %.0f", n, n+1, r, moved, ideal)
			}
			for part, owners := range after.Owners {
				for _, o := range owners {
					if o != joined && !slices.Contains(before.Owners[part], o) {
						t.Errorf("%d members, R=%d: partition %d moved between survivors", n, r, part)
					}
				}
			}
			back := place(t, cfg, nodes(n), &after)
			for part, owners := range back.Owners {
				if slices.Contains(owners, joined) {
					t.Errorf("partition %d is still at %s", part, joined)
				}
				for _, o := range after.Owners[part] {
					if o != joined && !slices.Contains(owners, o) {
						t.Errorf("partition %d lost its owner %s when another member left", part, o)
					}
				}
			}
		}
	}
}

// With measured weights, replicas move until the most loaded member is near its share.
func TestMeasuredWeight(t *testing.T) {
	cfg := PlaceConfig{Partitions: 256, Replicas: 2, Weights: make([]float64, 256)}
	for i := range cfg.Weights {
		cfg.Weights[i] = 1
		if i%16 == 0 {
			cfg.Weights[i] = 12
		}
	}
	flat := place(t, PlaceConfig{Partitions: 256, Replicas: 2}, nodes(8), nil)
	p := place(t, cfg, nodes(8), &flat)
	checkBalance(t, cfg, nodes(8), p, 0.10)
}

func TestPlaceRefuses(t *testing.T) {
	f := func(cfg PlaceConfig, ms []Member) {
		t.Helper()
		if _, err := Place(cfg, ms, nil); !errors.Is(err, ErrPlacement) {
			t.Errorf("got %v", err)
		}
	}
	f(PlaceConfig{Partitions: 0, Replicas: 1}, nodes(1))
	f(PlaceConfig{Partitions: 8, Replicas: 0}, nodes(1))
	f(PlaceConfig{Partitions: 8, Replicas: 1}, nil)
	f(PlaceConfig{Partitions: 8, Replicas: 1, Weights: []float64{1}}, nodes(1))
	f(PlaceConfig{Partitions: 8, Replicas: 1}, []Member{{Name: "a"}, {Name: "a"}})
}

// With more members than partitions, some members own nothing, and none owns a partition twice.
func TestMoreMembersThanPartitions(t *testing.T) {
	p := place(t, PlaceConfig{Partitions: 4, Replicas: 2}, nodes(9), nil)
	checkBalance(t, PlaceConfig{Partitions: 4, Replicas: 2}, nodes(9), p, 0.10)
	for part, owners := range p.Owners {
		if len(owners) != 2 || owners[0] == owners[1] {
			t.Errorf("partition %d: %v", part, owners)
		}
	}
}

// An Away member keeps its replicas and receives no new ones while other members join and leave.
func TestAwayMemberStaysAsItIs(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		cfg := PlaceConfig{Partitions: 64, Replicas: rapid.IntRange(1, 3).Draw(t, "replicas")}
		ms := nodes(rapid.IntRange(3, 8).Draw(t, "members"))
		before := place(t, cfg, ms[1:], nil)
		ms[1].Away = true
		left := rapid.IntRange(2, len(ms)-1).Draw(t, "left") // and ms[0] joins
		after := place(t, cfg, slices.Concat(ms[:left], ms[left+1:]), &before)
		for part, owners := range after.Owners {
			if had := slices.Contains(before.Owners[part], ms[1].Name); slices.Contains(owners, ms[1].Name) != had {
				t.Fatalf("partition %d went from %v to %v", part, before.Owners[part], owners)
			}
			if want := min(cfg.Replicas, len(ms)-1); len(owners) < want-1 || len(owners) == 0 {
				t.Fatalf("partition %d has only %v", part, owners)
			}
		}
	})
}

// A Fixed placement changes only the partitions with missing or surplus replicas.
func TestFixed(t *testing.T) {
	cfg := PlaceConfig{Partitions: 64, Replicas: 2, Fixed: true}
	before := place(t, cfg, nodes(3), nil)
	before.Owners[5] = before.Owners[5][:1]
	before.Owners[7] = []string{nodes(3)[0].Name, nodes(3)[1].Name, nodes(3)[2].Name}
	after := place(t, cfg, nodes(5), &before)
	for part, owners := range after.Owners {
		if len(owners) != 2 || part != 5 && part != 7 && !slices.Equal(owners, before.Owners[part]) {
			t.Errorf("partition %d went from %v to %v", part, before.Owners[part], owners)
		}
	}
}

// countMoves counts the replicas that are in b but not in a.
func countMoves(a, b Placement) int {
	n := 0
	for part, owners := range b.Owners {
		for _, o := range owners {
			if part >= len(a.Owners) || !slices.Contains(a.Owners[part], o) {
				n++
			}
		}
	}
	return n
}
