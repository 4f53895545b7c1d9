package shard

import (
	"fmt"
	"testing"

	"pgregory.net/rapid"
)

// From a placement that ignored them, whole and striped partitions reach as many zones and machines as there are.
func TestReplicasUseAllFailureDomains(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var plain, members []Member
		var names []string
		zoneOf, machineOf := map[string]string{}, map[string]string{}
		for i := range rapid.IntRange(2, 8).Draw(t, "members") {
			m := Member{Name: fmt.Sprint("n", i), Weight: float64(rapid.IntRange(1, 3).Draw(t, "weight"))}
			plain, names = append(plain, m), append(names, m.Name)
			m.Zone = rapid.SampledFrom([]string{"", "a", "b"}).Draw(t, "zone")
			m.Machine = m.Zone + rapid.SampledFrom([]string{"1", "2", "3"}).Draw(t, "machine")
			members, zoneOf[m.Name], machineOf[m.Name] = append(members, m), m.Machine[:1], m.Machine
		}
		cfg := PlaceConfig{Partitions: Stripes, Replicas: rapid.IntRange(2, 4).Draw(t, "replicas")}
		before, _ := Place(cfg, plain, nil)
		whole, err := Place(cfg, members, &before)
		if err != nil {
			t.Fatal(err)
		}
		hot := HotPartition{Owners: StripeOwners(before.Owners)}
		for s := range hot.Loads {
			hot.Loads[s] = 1
		}
		striped := append(Spread(SpreadConfig{Replicas: cfg.Replicas, Total: Stripes, Hot: []HotPartition{hot}}, members), hot.Owners)[0]
		for _, domain := range []map[string]string{zoneOf, machineOf} {
			used := func(names []string) int {
				set := map[string]bool{}
				for _, name := range names {
					set[domain[name]] = true
				}
				return len(set)
			}
			for i, owners := range append(whole.Owners, striped[:]...) {
				if used(owners) != min(cfg.Replicas, used(names)) {
					t.Fatalf("unit %d is on %v of %v", i, owners, domain)
				}
			}
		}
	})
}
