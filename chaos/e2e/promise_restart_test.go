package e2e

import (
	"fmt"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/model"
	"github.com/kvcluster/kvcluster/cluster/node"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
)

// restartCase is one way in which an engine restarts. After restart returns, the test sends the first blocks of
// the new run.
type restartCase struct {
	name     string
	format   encode.Format
	noReplay bool
	restart  func(e *manualEngine)
}

var restartCases = []restartCase{
	{"in place", encode.VLLMMap, false, func(e *manualEngine) { e.restartInPlace() }},
	{"in place, no replay", encode.SGLangMap, true, func(e *manualEngine) { e.restartInPlace() }},
	{"died and came back", encode.VLLMArray, false, func(e *manualEngine) { e.open(e.die()) }},
	{"died and came back, no replay", encode.VLLMMap, true, func(e *manualEngine) {
		endpoint, replay := e.die()
		e.awaitStatus("pending")
		e.open(endpoint, replay)
		e.awaitStatus("active") // without replay, anything published earlier is lost
	}},
	{"came back and went past the old sequence unseen", encode.SGLangArray, false, func(e *manualEngine) {
		endpoint, replay := e.die()
		e.open(endpoint, replay)
		for range 30 {
			e.withhold() // batches without events: heartbeats
		}
	}},
	{"clears first and counts from a clock", encode.TensorRT, false, func(e *manualEngine) {
		e.open(e.die())
		e.seq = uint64(time.Now().UnixNano())
		e.clear()
		e.send()
	}},
	{"twice in a row", encode.VLLMMap, false, func(e *manualEngine) {
		e.restartInPlace()
		e.store(makePrompt(9, 0, 3, 0), 0, 3, indexer.Device)
		e.send()
		e.restartInPlace()
	}},
	{"registered anew", encode.VLLMMap, false, func(e *manualEngine) {
		e.restartInPlace()
		if status, ans := call(e.tb, "POST", e.url+"/unregister", map[string]any{"instance_id": e.id, "model_name": e.model}, nil); status != 200 {
			e.tb.Fatalf("unregister: HTTP %d %s", status, ans)
		}
		e.register()
	}},
}

// Promise 6: after a worker restarts, the claims of its earlier incarnation are never credited again. No
// operator action is needed.
func TestPromise6RestartNeverCreditsEarlierIncarnation(t *testing.T) {
	for _, c := range restartCases {
		t.Run(c.name, func(t *testing.T) { restarts(c, t, nil) })
	}
	in := restartCases[0]
	check := func(tb testing.TB, edit func(*node.Config)) { restarts(in, tb, edit) }
	mustFail(t, "a life inherits what the earlier one held", inheritClaims(), check)
	mustFail(t, "restarts are not noticed", seamless, check)
}

func restarts(c restartCase, tb testing.TB, edit func(*node.Config)) {
	url := startNode(tb, edit)
	oracle := model.New[string](model.Config{})
	e := newManualEngine(tb, newSockets(tb), url, "restart", 31, func(e *manualEngine) {
		e.format, e.noReplay, e.oracle = c.format, c.noReplay, oracle
	})
	old, fresh := makePrompt(1, 0, 12, 6), makePrompt(1, 1, 12, 6)
	e.store(old, 0, 12, indexer.Device)
	e.store(old, 0, 12, indexer.Host)
	e.settle(old)
	if diff := difference(tb, url, e.model, oracle, []*manualEngine{e}, old); diff != "" {
		tb.Fatalf("before the restart: %s", diff)
	}
	c.restart(e)
	e.store(fresh, 0, 3, indexer.Device)
	e.settle(fresh)
	check := func(when string) {
		tb.Helper()
		for i := range 30 {
			for _, p := range [][]uint32{old, fresh} {
				if diff := difference(tb, url, e.model, oracle, []*manualEngine{e}, p); diff != "" {
					tb.Fatalf("%s, query %d: %s", when, i, diff)
				}
			}
		}
	}
	check("after the first batch of the new life")
	e.store(fresh, 3, 12, indexer.Device)
	e.remove(fresh, indexer.Device, 1)
	e.settle(fresh)
	check("after a second batch")
	e.store(fresh, 1, 2, indexer.Device)
	e.settle(fresh)
	check("after a third batch")
	e.awaitStatus("active")
}

// An engine that restarts and then stays idle is detected by a probe of its replay socket.
func TestPromise6SilentRestartIsFound(t *testing.T) {
	url := startNode(t, nil)
	e := newManualEngine(t, newSockets(t), url, "silent", 41, nil)
	p := makePrompt(1, 0, 12, 6)
	e.store(p, 0, 12, indexer.Device)
	e.settle(p)
	e.restartInPlace()
	await(t, 20*time.Second, func() string {
		if n := e.score(p); n != 0 {
			return fmt.Sprintf("%d blocks of the earlier life are credited", n)
		}
		return ""
	})
}
