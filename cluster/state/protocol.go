package state

import (
	"cmp"
	"fmt"
	"slices"
)

// Versions of the node protocol: Raft commands, link messages and RPCs.
//
// The cluster's version only rises, and beyond LowestProtocol only when every member supports the new one. An older
// node ignores commands and fields that it does not know, so its state would diverge. Code must therefore check
// View.Supports before it proposes or sends anything that a version after LowestProtocol added.
//
// Versions 8, 12 and 13 have no constant, because they do not change how a log is applied.
const (
	// Protocol7 is the version of a cluster whose log records none.
	Protocol7 = 7
	// Protocol9 adds the draining of workers, Registration.NoFullReports, and joining without replay.
	Protocol9 = 9
	// Protocol10 adds the quarantine of slow members.
	Protocol10 = 10
	// Protocol11 adds Member.Machine, Member.Reduced and Member.LeavesAtShutdown.
	Protocol11 = 11
	// Protocol14 adds the fields of a registration that describe or name a pool.
	Protocol14 = 14
	// Protocol15 adds doubts, rank limits, the replacement of a rank, and the fields that WithoutProtocol15 clears.
	Protocol15 = 15
	// Protocol16 adds Registration.PullAddress, the period of a drain, and the tops of striped partitions.
	Protocol16 = 16

	// LowestProtocol is the lowest version at which this build serves. A leader commits it before it admits any process,
	// so only the state machine, which replays old logs, checks for earlier versions.
	LowestProtocol = Protocol15
	// LatestProtocol is the highest version that this build can apply.
	LatestProtocol = Protocol16
)

// Supports reports whether every member, present or future, supports a protocol version.
func (v *View) Supports(version int) bool { return cmp.Or(v.Protocol, Protocol7) >= version }

// RequireProtocol returns an ErrRefused that names the feature unless the cluster supports version.
func (v *View) RequireProtocol(version int, feature string) error {
	if v.Supports(version) {
		return nil
	}
	return fmt.Errorf("%w: %s requires protocol %d, but the cluster runs protocol %d; upgrade or remove the older members first",
		ErrRefused, feature, version, cmp.Or(v.Protocol, Protocol7))
}

// supports is View.Supports for the entry that is being applied.
func (s *State) supports(version int) bool { return cmp.Or(s.protocol, Protocol7) >= version }

// raiseProtocol applies only if boots are the current processes of all members, in name order.
// A member that restarted or joined after the leader's check may run an older binary.
func (s *State) raiseProtocol(version int, boots []uint64) error {
	if s.supports(version) {
		return nil
	}
	if !slices.EqualFunc(s.SharedView().Members, boots, func(m Member, boot uint64) bool { return m.Boot == boot }) {
		return fmt.Errorf("%w: the members changed while protocol %d was proposed", ErrRefused, version)
	}
	s.protocol, s.view = version, nil
	return nil
}

// checkProtocol refuses a process that the leader admitted before it saw a raise commit.
func (s *State) checkProtocol(name string, highest int) error {
	if highest != 0 && highest < s.protocol {
		return fmt.Errorf("%w: %s supports protocols up to %d, but the cluster runs protocol %d; upgrade it", ErrRefused, name, highest, s.protocol)
	}
	return nil
}
