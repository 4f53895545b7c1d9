// Package sketch describes a prompt by hashes that do not depend on their position. Block hashes do: once a client
// drops a turn or inserts a word, the later tokens move within their blocks, and every later hash is new.
//
// An anchor is a place that the content alone selects, so equal text has equal anchors wherever it stands. A sketch
// has the hash of the Window bytes at each anchor, and no text or tokens. A node sketches the tokens of a query. A
// router sketches the text of a chat, because it does not tokenize most turns. Offsets are in bytes, of which a
// token has four.
//
// A long prompt has too many anchors, so its sketch keeps those with a Rank up to its Limit. All sketches of a text
// thus share the anchors up to the lowest of their limits. A sketch also keeps its first few anchors, because the
// kind of a change shows where the change begins.
//
// Routers and nodes of different releases compare their sketches, so the choice of anchors and their hashes are fixed.
package sketch

import (
	"encoding/binary"
	"errors"
	"math"
)

const (
	// Window is the bytes that an anchor's hash covers. Unrelated texts seldom share as many.
	Window = 64
	// Gap is the mean bytes from one anchor to the next.
	Gap = 256
	// TokenBytes is the size of a token.
	TokenBytes = 4
	// AllRanks is the Limit of a sketch that has every anchor.
	AllRanks = math.MaxUint16

	// A long prompt's sketch has about usualAnchors up to its limit, and firstAnchors of any rank.
	usualAnchors, firstAnchors = 64, 16
	maxAnchors                 = 2 * usualAnchors
)

// Kind says what a sketch was made from.
type Kind uint8

// The kinds of sketches.
const (
	Tokens   Kind = iota
	Text          // the messages of a chat
	NextTurn      // likewise, if they only add to the chat's previous request
)

// Anchor is one place of a prompt.
type Anchor struct {
	Offset  uint32
	Hash    uint32 // of the window at Offset
	Rank    uint16 // further bits of that hash
	Context uint16 // a hash of what precedes Offset
}

// Sketch has the anchors of a prompt from the offset From on, in ascending order.
type Sketch struct {
	Kind         Kind
	Limit        uint16
	From, Length uint32
	Anchors      []Anchor
}

const headBytes, anchorBytes = 11, 12

// MaxBytes is the size of the largest encoded sketch.
const MaxBytes = headBytes + maxAnchors*anchorBytes

// Encode returns the form that Decode reads.
func (s *Sketch) Encode() []byte {
	order := binary.LittleEndian
	out := append(make([]byte, 0, headBytes+len(s.Anchors)*anchorBytes), byte(s.Kind))
	out = order.AppendUint16(out, s.Limit)
	out = order.AppendUint32(out, s.From)
	out = order.AppendUint32(out, s.Length)
	for _, a := range s.Anchors {
		out = order.AppendUint32(out, a.Offset)
		out = order.AppendUint32(out, a.Hash)
		out = order.AppendUint16(out, a.Rank)
		out = order.AppendUint16(out, a.Context)
	}
	return out
}

var errInvalid = errors.New("the sketch of a prompt is invalid")

// Decode replaces the sketch, and reuses the memory of its anchors.
func (s *Sketch) Decode(encoded []byte) error {
	if len(encoded) < headBytes || len(encoded) > MaxBytes || (len(encoded)-headBytes)%anchorBytes != 0 {
		return errInvalid
	}
	order := binary.LittleEndian
	*s = Sketch{
		Kind:    Kind(encoded[0]),
		Limit:   order.Uint16(encoded[1:]),
		From:    order.Uint32(encoded[3:]),
		Length:  order.Uint32(encoded[7:]),
		Anchors: s.Anchors[:0],
	}
	if s.Kind > NextTurn || s.From > s.Length {
		return errInvalid
	}
	previous := s.From
	for rest := encoded[headBytes:]; len(rest) > 0; rest = rest[anchorBytes:] {
		a := Anchor{
			Offset:  order.Uint32(rest),
			Hash:    order.Uint32(rest[4:]),
			Rank:    order.Uint16(rest[8:]),
			Context: order.Uint16(rest[10:]),
		}
		if a.Offset < previous || a.Offset > s.Length {
			return errInvalid
		}
		previous = a.Offset
		s.Anchors = append(s.Anchors, a)
	}
	return nil
}
