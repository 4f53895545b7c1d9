package stream

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
)

// A handover pauses its stream from the successor's Subscribed to its Finish, and a pause above 200 ms marks responses.
// Simultaneous ones wait for each other's adoptions. A successor therefore subscribes to all offered streams, but takes
// them over in rounds, while the others stay current on the outgoing node. The streams of a round share their Raft entries.
const (
	// roundBlocks is what a loop adopts in 50 to 80 ms. The fixed cost of a stream, with its replay and Raft commands,
	// counts as streamBlocks.
	roundBlocks  = 180_000
	streamBlocks = 11_500
	minRound     = 2
	// longestRound ends a round that waits for an engine or a slow Raft log. Its responses are marked by then.
	longestRound = 250 * time.Millisecond
)

// handoverRounds is a loop's queue of handovers that are ready to pause their streams.
type handoverRounds struct {
	running []*handover
	began   time.Time
	// largest is the most blocks of a stream that was adopted since then, and measured is set if there was one.
	largest  int
	measured bool
	size     int         // of the next round; 0 = unknown
	waiting  []*handover // oldest first; may contain ended ones
}

// admits reports whether a handover on standby may pause its stream, and queues it otherwise.
func (r *handoverRounds) admits(h *handover) bool {
	if h.turn == noTurn {
		h.turn = waitsForTurn
		r.waiting = append(r.waiting, h)
	}
	return h.turn == hasTurn
}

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

// mayPause reports whether the successor may ask for the release. A node that is behind must lose its streams at once.
func (s *source) mayPause() bool {
	urgent := s.loop.m.deps.Urgent
	return urgent != nil && urgent(s.hand.From) || s.loop.rounds.admits(&s.hand)
}
