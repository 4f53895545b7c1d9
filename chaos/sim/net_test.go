package sim

import (
	"testing"
	"time"
)

// A message that arrives between overlapping faults keeps a session alive, so the checks must not count on its end.
func TestHeldMessageEndsSilence(t *testing.T) {
	for name, second := range map[string]func(*network){
		"longer pause": func(n *network) { n.pause("a", time.Now().Add(time.Minute)) },
		"other end":    func(n *network) { n.pause("b", time.Now().Add(time.Minute)) },
		"cut":          func(n *network) { n.setCut("a", "b", planeLinks) },
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				n := newNetwork(1, false)
				n.pause("a", time.Now().Add(time.Second))
				n.note([]string{"a", "b"})
				n.onLink(pair{"a", "b"})
				second(n)
				time.Sleep(3 * time.Second)
				if got := n.silence("a", "b"); got != 2*time.Second {
					t.Errorf("silent for %v, want the 2s since the message arrived", got)
				}
				if got := n.silence("b", "a"); got != 3*time.Second {
					t.Errorf("the other direction is silent for %v, want 3s", got)
				}
			})
		})
	}
}
