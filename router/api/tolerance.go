package api

import (
	"fmt"
	"strings"
)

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

// Shortfall is memory that the cluster lacks for its streams and replicas.
type Shortfall struct {
	Without string `json:"without,omitempty"` // the member whose loss would cause it; empty if it exists now
	Bytes   uint64 `json:"bytes"`
}

func (d *diagnosis) shortfalls(list []Shortfall) {
	const remedy = "add a node, or raise the nodes' memory"
	var losses []string
	for _, s := range list {
		size := fmt.Sprintf("%d MiB", (s.Bytes+1<<20-1)>>20)
		if s.Without == "" {
			d.add("no_room", Warning, "no node has room for %s of replicas and streams: %s", size, remedy)
		} else {
			losses = append(losses, fmt.Sprintf("%s (%s short)", s.Without, size))
		}
	}
	if len(losses) > 0 {
		d.add("no_spare_room", Warning, "the other nodes could not hold the share of %s: %s", firstOf(losses, len(losses)), remedy)
	}
}

// CutLink is a live member that another cannot reach directly on the link port.
type CutLink struct {
	From string `json:"from"`
	To   string `json:"to"`
	Via  string `json:"via,omitempty"` // the node that relays; absent if none does
}

// maxCutLinksNamed bounds the pairs in the text of a problem.
const maxCutLinksNamed = 4

// describeCutLinks names each pair once, although both ends report it.
func describeCutLinks(cuts []CutLink) string {
	var pairs []string
	seen := map[[2]string]bool{}
	for _, c := range cuts {
		key := [2]string{min(c.From, c.To), max(c.From, c.To)}
		if seen[key] {
			continue
		}
		seen[key] = true
		relay := "no relay"
		if c.Via != "" {
			relay = "relayed by " + c.Via
		}
		pairs = append(pairs, fmt.Sprintf("%s and %s (%s)", key[0], key[1], relay))
	}
	if more := len(pairs) - maxCutLinksNamed; more > 0 {
		pairs = append(pairs[:maxCutLinksNamed], fmt.Sprintf("and %d more", more))
	}
	return strings.Join(pairs, ", ")
}
