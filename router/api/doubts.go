package api

import (
	"encoding/binary"
	"math"
	"slices"
)

// Doubt is a lasting reason why scores may be wrong. It does not make a response partial. docs/guarantees.md lists the
// reasons. Later releases may add some, so act on the directions.
type Doubt struct {
	Reason  string `json:"reason"`
	TooLow  bool   `json:"too_low,omitempty"`
	TooHigh bool   `json:"too_high,omitempty"`
	// Text explains the reason. Only /workers and /explain have it, where a doubt belongs to one rank.
	Text string `json:"text,omitempty"`
	// In Scores, the doubt concerns all workers of the model and routing group, or those in Instances. They need
	// not have a score, but they are among the query's candidates.
	All       bool     `json:"all,omitempty"`
	Instances []string `json:"instances,omitempty"`
	// Omitted counts the further workers with this doubt that the query's top_k has left out. If their scores are too
	// low, they may belong among the best.
	Omitted int `json:"omitted,omitempty"`
}

// Concerns reports whether a doubt of Scores applies to a worker.
func (d Doubt) Concerns(instance string) bool { return d.All || slices.Contains(d.Instances, instance) }

// Direction returns "too low", "too high" or both.
func (d Doubt) Direction() string {
	switch {
	case d.TooLow && d.TooHigh:
		return "too low or too high"
	case d.TooHigh:
		return "too high"
	}
	return "too low"
}

// CompactScoresDoubts, appended to either type of compact scores in Accept, asks for flag 32. Nodes before
// version 1.2 leave it out.
const CompactScoresDoubts = ";doubts=sets"

// RankDoubt is a Doubt about ranks of a RankTable.
type RankDoubt struct {
	Reason          string
	TooLow, TooHigh bool
	All             bool   // it concerns every rank, and Bits is empty
	Bits            []byte // otherwise bit i%8 of byte i/8 is set if it concerns Table.Ranks[i]; read-only
}

// Has reports whether the doubt concerns Table.Ranks[i].
func (d *RankDoubt) Has(i int) bool { return d.All || i/8 < len(d.Bits) && d.Bits[i/8]&(1<<(i%8)) != 0 }

// Add makes the doubt concern Table.Ranks[i].
func (d *RankDoubt) Add(i int) {
	if missing := i/8 + 1 - len(d.Bits); missing > 0 {
		d.Bits = append(d.Bits, make([]byte, missing)...)
	}
	d.Bits[i/8] |= 1 << (i % 8)
}

// InDoubt reports whether the score of Table.Ranks[i] may be too low, and whether it may be too high.
// A rank outside the runs can be in doubt too.
func (s *RankScores) InDoubt(i int) (tooLow, tooHigh bool) {
	for j := range s.Doubts {
		if d := &s.Doubts[j]; d.Has(i) {
			tooLow = tooLow || d.TooLow
			tooHigh = tooHigh || d.TooHigh
		}
	}
	return tooLow, tooHigh
}

// The flags of a doubt in CompactScores.
const (
	doubtTooLow = 1 << iota
	doubtTooHigh
	doubtAll
)

// maxDoubts bounds the reasons in a response.
const maxDoubts = 256

func appendDoubts(b []byte, doubts []RankDoubt) []byte {
	b = binary.AppendUvarint(b, uint64(len(doubts)))
	for i := range doubts {
		d := &doubts[i]
		var flags byte
		if d.TooLow {
			flags |= doubtTooLow
		}
		if d.TooHigh {
			flags |= doubtTooHigh
		}
		if d.All {
			flags |= doubtAll
		}
		b = append(b, flags)
		b = append(binary.AppendUvarint(b, uint64(len(d.Reason))), d.Reason...)
		b = append(binary.AppendUvarint(b, uint64(len(d.Bits))), d.Bits...)
	}
	return b
}

func (v *varints) doubts() []RankDoubt {
	doubts := make([]RankDoubt, v.next(maxDoubts))
	for i := range doubts {
		flags := v.next(math.MaxUint64)
		doubts[i] = RankDoubt{
			Reason:  string(v.bytes()),
			TooLow:  flags&doubtTooLow != 0,
			TooHigh: flags&doubtTooHigh != 0,
			All:     flags&doubtAll != 0,
		}
		doubts[i].Bits = append(doubts[i].Bits, v.bytes()...)
	}
	return doubts
}

// bytes decodes a length, and returns that many bytes of the body.
func (v *varints) bytes() []byte {
	length := v.next(math.MaxInt32)
	if length > uint64(len(v.rest)) {
		v.rest = nil
		v.bad = true
		return nil
	}
	b := v.rest[:length]
	v.rest = v.rest[length:]
	return b
}

// addDoubts converts the doubts of JSON scores, which name no ranks. A worker without a score enters the table as rank 0.
func (s *RankScores) addDoubts(doubts []Doubt) {
	if len(doubts) == 0 {
		return
	}
	places := map[ID][]int{}
	for i, r := range s.Table.Ranks {
		places[r.Instance] = append(places[r.Instance], i)
	}
	for _, d := range doubts {
		out := RankDoubt{Reason: d.Reason, TooLow: d.TooLow, TooHigh: d.TooHigh, All: d.All}
		for _, instance := range d.Instances {
			id := ID(instance)
			if places[id] == nil {
				places[id] = []int{len(s.Table.Ranks)}
				s.Table.Ranks = append(s.Table.Ranks, RankID{Instance: id})
			}
			for _, i := range places[id] {
				out.Add(i)
			}
		}
		s.Doubts = append(s.Doubts, out)
	}
}
