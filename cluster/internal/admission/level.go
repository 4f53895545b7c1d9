// Package admission decides what a node reads and transfers when it cannot do everything in time. The engines
// cannot be slowed, but a connection that is not read leaves its backlog at the publisher. A full node therefore
// keeps most streams current, pauses the others, and lets a few of those catch up at a time.
//
//	Meter      how far one stream is behind its engine
//	Queue      which of a loop's late streams are read
//	History    the node's Pressure, from the samples of its loops, links and disk
//	Level      how much recovery work may run under that pressure
//	Deadline   a timeout that pressure extends, within a bound
//	Node       the history that all components of a node share, and the queue of adoptions
//
// Only Node has a lock or a clock. In Meter and Queue, a time is the duration since an origin that the caller chooses.
// docs/design/pressure.md describes the behavior, and tests keep its tables equal to History.Step and Level.Limits.
package admission

import (
	"math"
	"time"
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

// Work is a kind of recovery work.
type Work uint8

// The kinds of work.
const (
	CatchUp  Work = iota // reading the backlog of a late stream
	Replay               // a replay that a stream waits for
	Adoption             // fetching a slot from its owners
	numWork
)

// Unlimited means that only the component's own bound applies.
const Unlimited = math.MaxInt32

// Limits returns how many of each kind of work may run at once. A transfer always gets
// at least one, so that a node that stays full still makes progress.
func (l Level) Limits() [numWork]int {
	return [...][numWork]int{
		Clear:   {CatchUp: 4, Replay: Unlimited, Adoption: 4},
		Behind:  {CatchUp: 4, Replay: 4, Adoption: 4},
		Full:    {CatchUp: 1, Replay: 2, Adoption: 2},
		Starved: {CatchUp: 0, Replay: 1, Adoption: 1},
	}[l]
}

// limitsUpTo is the number of streams up to which a node has the plain Limits.
const limitsUpTo = 500

// LimitFor returns the limit for CatchUp or Replay on a node with that many streams. Even a short backlog keeps its turn
// for a step or a round trip, so with a fixed limit thousands would wait for minutes.
func (l Level) LimitFor(w Work, streams int) int {
	return l.Limits()[w] * max(streams, limitsUpTo) / limitsUpTo
}
