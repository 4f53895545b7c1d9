package api

import "fmt"

// Quarantine describes a member from which the leader has taken work because it was slow.
type Quarantine struct {
	Cause string  `json:"cause"` // cpu, network or disk
	Share float64 `json:"share"` // the part of its share of the streams that it may have
}

// Describe returns Member.Phase and Member.Reason. isolated is set until the member's return begins.
func (q Quarantine) Describe(isolated bool) (phase, reason string) {
	part := q.Cause
	if part == "cpu" {
		part = "CPU"
	}
	if isolated {
		return "quarantined", fmt.Sprintf("its %s could not keep up, so the other nodes have its work; check that machine", part)
	}
	return "returning", fmt.Sprintf("its %s could not keep up; it now gets %.0f %% of its share of the streams", part, 100*q.Share)
}

// moreNodesHelp reports whether the load of a member that is behind or nearly full has nowhere else to go. The leader
// moves it if most members have headroom.
func moreNodesHelp(members []Member, full func(Member) bool) bool {
	live := 0
	busy := 0
	for _, m := range members {
		if m.Alive && m.Phase == "active" {
			live++
			if full(m) {
				busy++
			}
		}
	}
	return 2*busy >= live
}
