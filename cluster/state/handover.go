package state

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// A handover moves a source between two live nodes without marking it as catching up (rules H1 to H4):
//
//	leader      Offer        the successor subscribes and buffers
//	successor   Subscribed   names the first batch that it has buffered
//	ingest node Release      has stopped at or after that batch; the successor gets a new epoch
//	successor   Finish       has carried the replicas into its epoch
//
// Cancel withdraws an offer. Force turns a handover into an ordinary failover.

// HandoverStep is one transition of a handover.
type HandoverStep uint8

// The steps. Their numbers are stored in the Raft log.
const (
	HandoverOffer HandoverStep = iota + 1
	HandoverSubscribed
	HandoverRelease
	HandoverFinish
	HandoverCancel
	HandoverForce
)

// Position names a batch of a stream. The zero value names none.
type Position struct {
	Set      bool   `msgpack:"Set"`
	Sequence uint64 `msgpack:"Sequence"`
	Digest   uint64 `msgpack:"Digest"`
}

// Loss describes the stream's event losses to the successor. It affects only status, metrics and replay
// requests, so a node that does not know a field may drop it.
type Loss struct {
	// Cleared has the RankBit of each rank that lost blocks, and Age is the time since the latest
	// loss, or else since a rank was discarded.
	Cleared uint64        `msgpack:"Cleared"`
	Age     time.Duration `msgpack:"Age"`
	// Discarded has the RankBit of each rank that started over and has had no batch since.
	Discarded uint64 `msgpack:"Discarded"`
	// Silent: the replay endpoint does not respond. Base, if not 0, is the batch at which the
	// stream began because its replay had failed.
	Silent bool   `msgpack:"Silent,omitempty"`
	Base   uint64 `msgpack:"Base,omitempty"`
}

// IsZero lets the encoder omit an empty Loss.
func (l Loss) IsZero() bool { return l == Loss{} }

// RankBit returns a rank's bit in a Loss. Ranks of one source that are 64 apart share a report.
func RankBit(rank uint32) uint64 { return 1 << (rank % 64) }

// Handover is the progress of a planned move. The zero value means that none is under way.
type Handover struct {
	ID   uint64       `msgpack:"ID"`   // Raft index of the offer
	Step HandoverStep `msgpack:"Step"` // the latest: Offer, Subscribed or Release
	From string       `msgpack:"From"`
	To   string       `msgpack:"To"`
	// Position is the successor's first batch after Subscribed, and the last batch that From
	// applied after Release.
	Position Position `msgpack:"Position"`
	// FromEpoch is the assignment epoch of From.
	FromEpoch uint64 `msgpack:"FromTenure"`
	// Loss is set by Release.
	Loss Loss `msgpack:"Loss,omitempty"`
}

// Offered reports that From still ingests the source and To is to subscribe.
func (h Handover) Offered() bool { return h.ID != 0 && !h.Released() }

// Released reports that To has the source and the replicas of FromEpoch are still readable.
func (h Handover) Released() bool { return h.Step == HandoverRelease }

// AdvanceHandover applies a step. It does nothing unless the source still has the assignment
// epoch AssignmentEpoch and the handover ID, which is 0 for an offer.
type AdvanceHandover struct {
	Source          uint64       `msgpack:"Source"`
	AssignmentEpoch uint64       `msgpack:"Tenure"`
	ID              uint64       `msgpack:"ID"`
	Step            HandoverStep `msgpack:"Step"`
	To              string       `msgpack:"To,omitempty"`
	Position        Position     `msgpack:"Position,omitempty"`
	Loss            Loss         `msgpack:"Loss,omitempty"`
}

// Drain records that a member's process, with boot ID Boot, is shutting down.
type Drain struct {
	Member string `msgpack:"Member"`
	Boot   uint64 `msgpack:"Boot"`
}

// TakesStreams reports whether sources may be assigned to the member.
func (m Member) TakesStreams() bool {
	return m.Phase == Active && !m.Draining && m.Quarantine.Share() > 0
}

func (s *State) drain(c Drain) error {
	m, err := s.targetMember(c.Member, []uint64{c.Boot})
	if err != nil {
		return err
	}
	m.Draining = true
	s.cancelOffersTo(m.Name)
	return nil
}

func (s *State) advanceHandover(c AdvanceHandover) error {
	a, ok := s.assignments.get(c.Source)
	h := a.Handover
	if !ok || a.AssignmentEpoch != c.AssignmentEpoch || h.ID != c.ID {
		return nil
	}
	switch {
	case c.Step == HandoverOffer && h.ID == 0:
		endpoint, _ := s.catalog.Feeds(c.Source)
		if catalog.Binds(endpoint) {
			return fmt.Errorf("%w: the engines of source %d connect to %s", ErrRefused, c.Source, a.Node)
		}
		if to := s.members[c.To]; to == nil || !to.TakesStreams() || c.To == a.Node {
			return nil // planned from an older view
		}
		a.Handover = Handover{ID: s.index, Step: HandoverOffer, From: a.Node, To: c.To, FromEpoch: a.AssignmentEpoch}
	case c.Step == HandoverSubscribed && h.Offered():
		a.Handover.Step, a.Handover.Position = c.Step, c.Position
	case c.Step == HandoverRelease && h.Offered():
		h.Step, h.Position, h.Loss = c.Step, c.Position, c.Loss
		a = Assignment{Node: h.To, AssignmentEpoch: s.index, Handover: h}
		s.version[h.From], s.version[h.To] = s.index, s.index
		s.setAssignment(c.Source, a)
		s.sourcesMoved = true
		s.reopenReports(h.To)
	case c.Step == HandoverFinish && h.Released(), c.Step == HandoverCancel && h.Offered():
		a.Handover = Handover{}
	case c.Step == HandoverForce && h.ID != 0:
		return s.assignSource(Assign{Source: c.Source, Node: h.To, Over: a.AssignmentEpoch})
	}
	s.setAssignment(c.Source, a)
	return nil
}

// cancelOffersTo withdraws the offers to a member whose process will not take them.
func (s *State) cancelOffersTo(name string) {
	for _, id := range slices.Collect(maps.Keys(s.handovers)) {
		if a, _ := s.assignments.get(id); a.Handover.Offered() && a.Handover.To == name {
			a.Handover = Handover{}
			s.setAssignment(id, a)
		}
	}
}
