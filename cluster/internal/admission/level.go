// Package admission decides what a node reads and transfers when it cannot do everything in time. The engines
// cannot be slowed, but a connection that is not read leaves its backlog at the publisher. A full node therefore
// keeps most streams current, pauses the others, and lets a few of those catch up at a time.
//
//	Meter      how far one stream is behind its engine
//	Queue      which of a loop's late streams are read
//	History    the node's Pressure, from the samples of its loops, links and disk
//	Level      how many streams may catch up under that pressure
//	Turns      which loops of a node they are on
//	Deadline   a timeout that pressure extends, within a bound
//	Node       the history that all components of a node share, and the queue of adoptions
//
// Only Node has a clock. In Meter and Queue, a time is the duration since an origin that the caller chooses.
// docs/design/pressure.md describes the behavior, and tests keep its tables equal to History.Step and CatchUpLimit.
package admission

import (
	"time"

	"github.com/kvcluster/kvcluster/indexer/budget"
)

// Level is how loaded a node is.
type Level uint8

// The levels.
const (
	Clear   Level = iota // no stream is paused
	Behind               // some streams are paused, and the others are current
	Full                 // streams that were current, or the links from other nodes, are falling behind
	Starved              // the links are far behind; they carry the frames of all other nodes, so they go first
)

func (l Level) String() string { return [...]string{"clear", "behind", "full", "starved"}[l] }

// LinkLate is a delay of a link that takes a long queue or repeated retransmission.
const LinkLate = 400 * time.Millisecond

// linkLevel returns the level of a node whose incoming links have the given delay.
func linkLevel(delay time.Duration) Level {
	switch {
	case delay >= LinkLate:
		return Starved
	case delay >= LinkLate*3/8:
		return Full
	}
	return Clear
}

// limitsUpTo is the number of streams up to which a node has the plain limit for catching up.
const limitsUpTo = 500

// turns returns the plain limit for catching up.
func (l Level) turns() int { return [...]int{Clear: 4, Behind: 4, Full: 1, Starved: 0}[l] }

// CatchUpLimit returns how many streams of a node may catch up at once. Even a short backlog keeps its turn for a step
// or a round trip, so with a fixed limit thousands would wait for minutes. Further loops add CPU, but no bandwidth.
func (p Pressure) CatchUpLimit(streams, loops int) int {
	plain := p.Level.turns()
	limit := min(plain*max(streams, limitsUpTo)/limitsUpTo, mostTurns(streams))
	if p.Cause != Network {
		limit = max(limit, plain*loops/budget.SmallNode)
	}
	return limit
}

// mostTurns leaves most of a node's or a loop's capacity to its current streams.
func mostTurns(streams int) int { return max(1, streams/8) }
