package sim

import (
	"sync"

	"github.com/kvcluster/kvcluster/chaos/envelope"
)

// history is what one engine held, state by state. A state is appended before that is
// published which brings it about.
type history struct {
	mu struct {
		sync.Mutex
		states []held
		begins []int  // states in which the engine began with nothing to replay
		acked  int    // last state that is surely applied
		life   uint64 // in which it was
	}
}

func (h *history) begin(s held) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.mu.states = append(h.mu.states, s)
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

// bounds returns the tier walk (device, then host) of a prompt at least and at most for
// a query that began when from was acknowledged and has ended.
func (h *history) bounds(from, prompt int) (least, most [2]int, moving bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	least, most = envelope.Bounds(func(yield func(envelope.Moment) bool) {
		for _, s := range h.mu.states[from:] {
			if !yield(s[prompt]) {
				return
			}
		}
	})
	return least, most, len(h.mu.states)-from > 1
}
