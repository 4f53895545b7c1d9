package sim

import (
	"sort"
	"sync"
	"time"
)

// history is what one engine held, state by state. A state is appended before that is
// published which brings it about.
type history struct {
	mu struct {
		sync.Mutex
		states []held
		at     []time.Time // when each state began
		begins []int       // states in which the engine began with nothing to replay
		acked  int         // last state that is surely applied
		life   uint64      // in which it was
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

// beginAnew appends the empty state, before which nobody can look back.
func (h *history) beginAnew() {
	h.begin(held{})
	h.mu.Lock()
	defer h.mu.Unlock()
	h.mu.begins = append(h.mu.begins, len(h.mu.states)-1)
}

// origin returns the last state at or before one from which a replay can begin.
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

// ack says that everything up to state n has been seen to be applied.
func (h *history) ack(n int, life uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if life != h.mu.life || n > h.mu.acked {
		h.mu.acked, h.mu.life = n, life
	}
}

// since is where a query begins.
type since struct {
	state int
	life  uint64
}

func (h *history) acked() since {
	h.mu.Lock()
	defer h.mu.Unlock()
	return since{h.mu.acked, h.mu.life}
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

// bounds returns what was held of a prompt all the time, and what at some time, during a query
// that began when from was acknowledged and has ended. Their walks bound its scores.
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
