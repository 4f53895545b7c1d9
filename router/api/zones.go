package api

import "fmt"

// Zone describes what the loss of a zone would cost now, beyond what the cluster has lost already.
// Both costs are zero in a cluster that has only this zone.
type Zone struct {
	Name       string `json:"name"`
	Quorum     bool   `json:"holds_quorum"`    // the live voters elsewhere are no quorum
	Partitions int    `json:"sole_partitions"` // without an in-sync replica elsewhere
}

// Critical reports whether the zone's loss would cost the quorum or a partition.
func (z Zone) Critical() bool { return z.Quorum || z.Partitions > 0 }

// zones adds one problem for all critical zones.
func (d *diagnosis) zones(zones []Zone) {
	var names []string
	for _, z := range zones {
		cost := count(z.Partitions, "partition")
		switch {
		case !z.Critical():
			continue
		case z.Partitions == 0:
			cost = "the quorum"
		case z.Quorum:
			cost = "the quorum and " + cost
		}
		names = append(names, fmt.Sprintf("%.80q (%s)", z.Name, cost))
	}
	if len(names) > 0 {
		d.add("zone_critical", Warning, "the cluster cannot lose zone %s; keep live nodes in three zones, and at least two replicas", firstOf(names, len(names)))
	}
}
