package stream

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
)

// A handover pauses its stream between the successor's steps Subscribed and Finish, and a pause of over 200 ms marks
// query responses. Simultaneous handovers would wait for each other's adoptions. A successor therefore subscribes to
// all streams that it is offered, but takes them over a few at a time, in rounds. The outgoing node keeps the other
// streams current meanwhile. The streams of one round share their Raft entries.
const (
	// roundBlocks is the number of blocks that a loop adopts in 50 to 80 ms. The fixed cost of a stream, with its
	// replay and Raft commands, counts as streamBlocks. A round admits at least minRound streams.
	roundBlocks  = 180_000
	streamBlocks = 11_500
	minRound     = 2
	// longestRound ends a round that waits for an engine or a slow Raft log. By then, responses are marked anyway.
	longestRound = 250 * time.Millisecond
)

// handoverRounds is a loop's queue of handovers that are ready to pause their streams.
type handoverRounds struct {
	running []*handover
	began   time.Time
	// largest is the most blocks of any stream that was adopted since the round began. measured is true if any was.
	largest  int
	measured bool
	size     int         // streams in the next round; 0 = unknown
	waiting  []*handover // oldest first; may contain ended ones
}

// admits reports whether a handover on standby belongs to the running round, and may therefore pause its stream. The
// first call queues the handover.
func (r *handoverRounds) admits(h *handover) bool {
	if h.turn == noTurn {
		h.turn = waitsForTurn
		r.waiting = append(r.waiting, h)
	}
	return h.turn == hasTurn
}

// noteAdoption records the size of an adopted slot, from which advance computes the size of the next round.
func (r *handoverRounds) noteAdoption(blocks int) {
	r.largest = max(r.largest, blocks)
	r.measured = true
}

// advance begins the next round once the previous one is over.
func (r *handoverRounds) advance(now time.Time) {
	r.running = slices.DeleteFunc(r.running, func(h *handover) bool {
		return h.phase == transfer.Steady || now.Sub(r.began) >= longestRound
	})
	if len(r.running) > 0 || len(r.waiting) == 0 {
		return
	}
	if r.measured {
		r.size = roundBlocks / (r.largest + streamBlocks)
	}
	if now.Sub(r.began) > time.Minute { // the caches may have grown since the last move
		r.size = 0
	}
	r.began = now
	r.largest = 0
	r.measured = false
	for len(r.waiting) > 0 && len(r.running) < max(r.size, minRound) {
		h := r.waiting[0]
		r.waiting[0] = nil
		r.waiting = r.waiting[1:]
		if h.turn == waitsForTurn {
			h.turn = hasTurn
			r.running = append(r.running, h)
		}
	}
}

// end is called when no handover is in progress. The lists would otherwise keep closed sources alive until the next poll.
func (r *handoverRounds) end() {
	r.running = nil
	r.waiting = nil
}

// mayPause reports whether the successor may ask the outgoing node to release the stream. If that node is behind, its
// streams must leave at once, and do not wait for a round.
func (s *source) mayPause() bool {
	urgent := s.loop.m.deps.Urgent
	return urgent != nil && urgent(s.hand.From) || s.loop.rounds.admits(&s.hand)
}
