package sim

import (
	"sort"
	"sync"
	"time"
)

// history is the sequence of states that one engine has held. A state is appended before the batch that
// causes it is published. The methods are safe for concurrent use.
type history struct {
	mu struct {
		sync.Mutex
		states []held
		at     []time.Time // when each state began
		begins []int       // indexes of the states that follow an engine restart
		acks   []ack       // the states known to be applied, in the order of that knowledge
	}
}

func (h *history) begin(s held) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.mu.states = append(h.mu.states, s)
	h.mu.at = append(h.mu.at, time.Now())
}

// stateAt returns the state that the engine had just before a time.
func (h *history) stateAt(t time.Time) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return sort.Search(len(h.mu.at), func(i int) bool { return !h.mu.at[i].Before(t) }) - 1
}

// beginAnew appends the empty state of a restart. No replay reaches back beyond it.
func (h *history) beginAnew() {
	h.begin(held{})
	h.mu.Lock()
	defer h.mu.Unlock()
	h.mu.begins = append(h.mu.begins, len(h.mu.states)-1)
}

// origin returns the first state of the engine run that contains the given state.
func (h *history) origin(state int) (at int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, b := range h.mu.begins {
		if b <= state {
			at = b
		}
	}
	return at
}

func (h *history) last() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.mu.states) - 1
}

// ack records that all states up to n have been applied in an incarnation.
func (h *history) ack(n int, incarnation uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if last := h.ackedBeforeLocked(len(h.mu.acks)); incarnation != last.incarnation || n > last.state {
		h.mu.acks = append(h.mu.acks, ack{since{n, incarnation}, time.Now()})
	}
}

type ack struct {
	since
	at time.Time
}

// since is the acknowledged state and its incarnation at the start of a query.
type since struct {
	state       int
	incarnation uint64
}

func (h *history) acked() since {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.ackedBeforeLocked(len(h.mu.acks))
}

// ackedAt returns what acked would have returned just before a time.
func (h *history) ackedAt(t time.Time) since {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.ackedBeforeLocked(sort.Search(len(h.mu.acks), func(i int) bool { return !h.mu.acks[i].at.Before(t) }))
}

// ackedBeforeLocked returns the result of the first n acknowledgements.
func (h *history) ackedBeforeLocked(n int) since {
	if n == 0 {
		return since{}
	}
	return h.mu.acks[n-1].since
}

// tierBits has a bit for each block of one prompt in each tier.
type tierBits [4]uint64

// walk is the score in blocks on the device, and how far the host and then the disk continue it.
type walk [3]int

// walk ends each tier of a hybrid engine at its last checkpoint.
func (m tierBits) walk(hybrid bool) (w walk) {
	end := 0
	for t := range w {
		for b := end; m[t]>>b&1 != 0 && (!hybrid || t < checkpoints); b++ {
			if !hybrid || m[t+checkpoints]>>b&1 != 0 {
				end = b + 1
			}
		}
		w[t] = end
	}
	return w
}

// bounds returns the blocks of a prompt that were held in all states and in any state, starting at from.
// Their walks bound the scores of a query that began when from was acknowledged and has since ended.
// moving reports whether there is more than one such state.
func (h *history) bounds(from, prompt int) (always, ever tierBits, moving bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	always = h.mu.states[from][prompt]
	for _, s := range h.mu.states[from:] {
		for t, bits := range s[prompt] {
			always[t] &= bits
			ever[t] |= bits
		}
	}
	return always, ever, len(h.mu.states)-from > 1
}
