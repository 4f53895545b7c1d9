package shard

import "slices"

// Overlap counts the failure domains that two different members share: 2 on one machine, 1 in one zone, or 0.
// A machine without a zone is its own zone.
func (m Member) Overlap(other Member) int {
	switch {
	case m.Zone != other.Zone:
		return 0
	case m.Machine != "" && m.Machine == other.Machine:
		return 2
	case m.Zone != "":
		return 1
	}
	return 0
}

// domains numbers the members' zones and machines from 0, in order of appearance.
type domains struct{ zone, machine []int }

func domainsOf(members []Member) domains {
	number := func(overlap int) []int {
		out, next := make([]int, len(members)), 0
		for i, m := range members {
			if same := slices.IndexFunc(members[:i], func(o Member) bool { return m.Overlap(o) >= overlap }); same >= 0 {
				out[i] = out[same]
			} else {
				out[i], next = next, next+1
			}
		}
		return out
	}
	return domains{number(1), number(2)}
}

// crowded reports whether owners could be in more zones or on more machines.
func (d domains) crowded(owners []int) bool {
	for _, domain := range [...][]int{d.zone, d.machine} {
		used := 0
		for i, o := range owners {
			if !slices.ContainsFunc(owners[:i], func(other int) bool { return domain[other] == domain[o] }) {
				used++
			}
		}
		if used < len(owners) && used <= slices.Max(domain) {
			return true
		}
	}
	return false
}
