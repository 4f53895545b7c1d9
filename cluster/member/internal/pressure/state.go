// Package pressure tells whether this node or another is overloaded (docs/design/pressure.md). A Monitor samples the
// links and the disk, and exchanges notices with the other members. Failure detection, the leader and the marks on
// responses all read the resulting State.
package pressure

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/internal/buffers"
)

// State is the known pressure of all members. It exists before the links, which consult it. It is safe for
// concurrent use.
type State struct {
	self    string
	own     *admission.Node
	notices notices // of the other members
}

// NewState returns the State of the member self, whose event loops report to own.
func NewState(self string, own *admission.Node) *State {
	return &State{self: self, own: own}
}

// UnderPressure reports whether this node has recently been behind, for any cause.
func (s *State) UnderPressure() bool { return s.own.Pressure().Cause != "" }

// Congested reports whether this node's network has recently delivered events or frames late.
func (s *State) Congested() bool { return s.own.Pressure().Cause == admission.Network }

// ExplainsSilence reports whether this node or a peer is under pressure, so that silence between them proves no failure.
func (s *State) ExplainsSilence(peer string) bool {
	return s.UnderPressure() || s.notices.of(peer).Overloaded
}

// Behind returns why this node is behind at this moment, or "".
func (s *State) Behind() string {
	switch p := s.own.Pressure(); {
	case p.DiskStalled:
		return string(admission.Disk)
	case p.Level > admission.Clear:
		return string(p.Cause)
	case p.Unread || p.Throttled:
		return string(admission.CPU)
	}
	return ""
}

// Overloaded reports whether this node is behind or has recently been.
func (s *State) Overloaded() bool { return s.UnderPressure() || s.Behind() != "" }

// Cause returns why a peer has said that it is behind, or "".
func (s *State) Cause(peer string) string { return s.notices.cause(peer) }

// Adopting reports whether a member's adoptions are advancing.
func (s *State) Adopting(name string) bool {
	if name == s.self {
		return s.AdoptedSince(time.Now().Add(-noticeTTL))
	}
	return s.notices.of(name).Adopting
}

// AdoptedSince reports whether this node's adoptions have advanced since t.
func (s *State) AdoptedSince(t time.Time) bool {
	return s.own.Buffers.AdvancedSince(buffers.Adoption, t)
}
