package e2e

import (
	"fmt"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer"
)

const unrelatedBlocks = 512

var smallIndex = []string{"--memory-limit", "4M", "--lanes", "1"}

// unrelatedPrompts stores prompts that share no block.
type unrelatedPrompts struct {
	*manualEngine
	stored [][]uint32
}

func (u *unrelatedPrompts) add(n int) {
	for range n {
		prompt := makePrompt(100+len(u.stored), 0, unrelatedBlocks, unrelatedBlocks)
		u.stored = append(u.stored, prompt)
		u.store(prompt, 0, unrelatedBlocks, indexer.Device)
	}
	u.send()
	await(u.tb, 20*time.Second, func() string {
		if applied := listenerOf(u.tb, u.url, u.id).Stats().Sequence; applied == nil || *applied+1 < u.seq {
			return fmt.Sprintf("batch %d is not applied", u.seq-1)
		}
		return ""
	})
}

func (u *unrelatedPrompts) held(t *testing.T) int {
	return int(listenerOf(t, u.url, u.id).Held["device"]) / unrelatedBlocks
}

// addUntilDropped adds prompts until the node has dropped that many more.
func (u *unrelatedPrompts) addUntilDropped(t *testing.T, more int, between func()) {
	t.Helper()
	for want := len(u.stored) - u.held(t) + more; len(u.stored)-u.held(t) < want; between() {
		if len(u.stored) > 3000 {
			t.Fatalf("the node still holds %d prompts", u.held(t))
		}
		u.add(40)
	}
}

func (u *unrelatedPrompts) whole(prompts [][]uint32) (n int) {
	for _, prompt := range prompts {
		if u.score(prompt) == unrelatedBlocks {
			n++
		}
	}
	return n
}

func TestQueriedPromptsAreNotDropped(t *testing.T) {
	testtier.Long.Require(t)
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			overlap(t, mostlyIdle)
			c := startCluster(t, nodes, smallIndex...)
			c.awaitBalanced(nodes)
			u := unrelatedPrompts{manualEngine: newManualEngine(t, newSockets(t), c.anyURL(), "m", 1, nil)}
			u.add(20)
			queried, unused := u.stored[:4], u.stored[4:]
			u.addUntilDropped(t, 100, func() {
				for i := range 80 {
					u.score(queried[i%len(queried)])
					time.Sleep(5 * time.Millisecond)
				}
			})
			if kept, others := u.whole(queried), u.whole(unused); kept < len(queried) || others > len(unused)/2 {
				t.Errorf("%d of %d queried prompts remain, and %d of %d others", kept, len(queried), others, len(unused))
			}
		})
	}
}

func TestOrderOfUseSurvives(t *testing.T) {
	testtier.Long.Require(t)
	for change, nodes := range map[string]int{"a restart": 1, "two handovers": 3} {
		t.Run(change, func(t *testing.T) {
			overlap(t, mostlyIdle)
			c := startCluster(t, nodes, smallIndex...)
			c.awaitBalanced(nodes)
			u := unrelatedPrompts{manualEngine: newManualEngine(t, newSockets(t), c.anyURL(), "m", 1, nil)}
			u.addUntilDropped(t, 1, func() {})
			newest, held := u.stored[len(u.stored)-50:], u.held(t)
			for range min(nodes, 2) {
				name := listenerOf(t, u.url, u.id).Reader
				c.terminate(name)
				u.url = c.start(name, smallIndex...).url
				c.awaitReady(name)
			}
			u.add(1) // the new ingest node reports its blocks by then
			u.addUntilDropped(t, held/3, func() {})
			if kept := u.whole(newest); kept < len(newest) {
				t.Errorf("only %d of the %d newest prompts remain", kept, len(newest))
			}
		})
	}
}
