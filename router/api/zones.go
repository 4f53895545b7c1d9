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
		if z.Critical() {
			names = append(names, fmt.Sprintf("%.80q (%s)", z.Name, lossCost(z.Quorum, z.Partitions)))
		}
	}
	if len(names) > 0 {
		d.add("zone_critical", Warning, "the cluster cannot lose zone %s; keep live nodes in three zones, and at least two replicas",
			firstOf(names, len(names)))
	}
}

// Machine describes what the loss of a machine with several members would cost now.
type Machine struct {
	Name       string   `json:"name"`
	Nodes      []string `json:"nodes"`
	Only       bool     `json:"only"` // all members run on it
	Quorum     bool     `json:"holds_quorum"`
	Partitions int      `json:"sole_partitions"`
}

// Critical reports whether the loss would cost the quorum or a partition, although there are other machines.
func (m Machine) Critical() bool { return !m.Only && (m.Quorum || m.Partitions > 0) }

func (d *diagnosis) machines(machines []Machine) {
	for _, m := range machines {
		if m.Critical() {
			d.add("machine_critical", Warning, "the cluster cannot lose the machine of %s (%s); keep live nodes on three machines, and at least two replicas",
				firstOf(m.Nodes, len(m.Nodes)), lossCost(m.Quorum, m.Partitions))
		}
	}
}

func lossCost(quorum bool, partitions int) string {
	switch {
	case partitions == 0:
		return "the quorum"
	case quorum:
		return "the quorum and " + count(partitions, "partition")
	}
	return count(partitions, "partition")
}
