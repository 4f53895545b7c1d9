package stream

import (
	"fmt"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/indexer/budget"
)

// A node starts with many engines. Its memory and size limit the full replays, and its level does not.
func TestLoopsShareTheReplayMemory(t *testing.T) {
	const engines = 120
	for name, c := range map[string]struct {
		budget uint64
		level  admission.Level
		want   [3]int // with 1, 4 and 40 loops
	}{
		"no memory":     {budget: 64 << 20, want: [3]int{1, 1, 1}},
		"little memory": {budget: 1 << 30, want: [3]int{3, 3, 3}},
		"ample memory":  {budget: 64 << 30, want: [3]int{8, 8, 80}},
		"a full node":   {budget: 64 << 30, level: admission.Full, want: [3]int{8, 8, 80}},
	} {
		for i, loops := range []int{1, 4, 40} {
			t.Run(fmt.Sprint(name, "/", loops), func(t *testing.T) {
				run(t, []option{func(c *Config, _ *Deps) { c.Loops = loops }}, func(w *world) {
					w.m.usage.Store(&budget.Usage{Budget: c.budget})
					w.m.cfg.Admission.Observe(admission.Sample{Streams: c.level})
					all := make([]*mockEngine, engines)
					for j := range all {
						all[j] = w.engine(fmt.Sprint("e", j), true)
						all[j].noMarker = true // with unread, a long response
						all[j].unread = true
						all[j].record(batch(store("", "abc")))
						w.register(fmt.Sprint("w", j), all[j])
					}
					w.wait(400 * time.Millisecond)
					asked := 0
					for _, e := range all {
						asked += min(len(e.requests), 1)
						e.noMarker = false
						e.unread = false
					}
					equal(t, "engines asked at once", asked, c.want[i])

					// The turns pass from loop to loop without waiting for ticks.
					w.wait(10 * time.Second)
					equal(t, "engines that score", len(w.scores(tokens("abc"), "", "")), engines)
					equal(t, "turns in use at the end", w.m.replays.inUse(), 0)
				})
			})
		}
	}
}

func (t *replayTurns) inUse() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.running
}

// A loop with many replays does not keep the node's only turn, and one that no longer needs a turn passes it on.
func TestReplayTurnsRotate(t *testing.T) {
	node := replayTurns{allowance: func() uint64 { return 0 }, size: 1}
	var granted []string
	queue := func(name string) *replayQueue {
		return &replayQueue{node: &node, post: func(func()) bool {
			granted = append(granted, name)
			return name != "stopped"
		}}
	}
	busy, done := queue("busy"), queue("done")
	equal(t, "the first turn is free", node.take(busy), true)
	for _, q := range []*replayQueue{queue("stopped"), done, queue("other"), busy, busy} {
		equal(t, "a second turn is free", node.take(q), false)
	}
	node.release()
	done.onTurn()
	node.release()
	node.release()
	equal(t, "order", fmt.Sprint(granted), "[stopped done other busy]")
	equal(t, "turns in use", node.inUse(), 0)
}
