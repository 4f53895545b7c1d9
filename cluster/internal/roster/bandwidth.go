package roster

import (
	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// bandwidth is the result of the latest bandwidth test of a member on its present rung.
type bandwidth uint8

const (
	untested bandwidth = iota
	insufficient
	sufficient
)

// awaitsBandwidth reports whether a member must pass a bandwidth test before it climbs. Streams that overload its
// network would mark responses, whereas the test of a member without work affects none.
func (l *ladder) awaitsBandwidth() bool {
	return l.rung == bottom && l.cause == string(admission.Network) && l.bandwidth != sufficient
}

// DueForBandwidthTest returns a member that lacks only a bandwidth test to climb.
func (r *Roster) DueForBandwidthTest() (state.Member, bool) {
	for _, member := range r.records {
		if member.awaitsBandwidth() && member.passedTrial && r.mayClimb(member) {
			return member.Member, true
		}
	}
	return state.Member{}, false
}

// NoteBandwidth records the result of a test, and reports whether it differs from the previous one. After a failure,
// the next test waits for another trial period.
func (r *Roster) NoteBandwidth(tested state.Member, passed bool) (changed bool) {
	member := r.find(tested.Name)
	if member == nil || member.Boot != tested.Boot || !member.awaitsBandwidth() {
		return false
	}
	before := member.bandwidth
	if passed {
		member.bandwidth = sufficient
	} else {
		member.bandwidth = insufficient
		member.resetTrial()
	}
	return member.bandwidth != before
}
