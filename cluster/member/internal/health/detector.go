package health

import (
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/cluster/member/internal/tasks"
	"github.com/kvcluster/kvcluster/indexer"
)

// stallPolls is the number of polls without a step after which a lane or loop counts as stalled.
const stallPolls = 2

// loops are the event loops of ingest.
type loops interface {
	AppendLoopSteps(dst []uint64) []uint64
	ProbeLoop(i int)
}

// stallDetector finds lanes and loops that have work and take no step. It measures neither throughput nor
// backlog, so a slow component never counts as stalled. It belongs to the goroutine of Watchdog.Run.
type stallDetector struct {
	lanes indexer.Index
	loops loops

	laneMeters map[int]stepMeter  // by lane number
	loopMeters map[int]stepMeter  // by loop number
	wasLate    bool               // the previous poll was late
	progress   []indexer.Progress // reused buffer
	steps      []uint64           // reused buffer
}

// stepMeter counts the polls since a component's last step.
type stepMeter struct {
	steps uint64
	polls int
	busy  bool // it had work at the previous poll; work that came later may have waited only a moment
}

func newStallDetector(lanes indexer.Index, l loops) *stallDetector {
	return &stallDetector{
		lanes:      lanes,
		loops:      l,
		laneMeters: map[int]stepMeter{},
		loopMeters: map[int]stepMeter{},
	}
}

// poll names a stalled component, or returns "". elapsed is the time since the previous poll.
func (w *stallDetector) poll(elapsed time.Duration) (stalled string) {
	// After a pause of the whole process, this goroutine may simply be the first to run.
	late := elapsed > 2*tasks.PollEvery
	counts := !late || w.wasLate
	w.wasLate = late
	observe := func(meters map[int]stepMeter, i int, p indexer.Progress) int {
		m := meters[i]
		if !m.busy || p.Idle || p.Steps != m.steps {
			m = stepMeter{steps: p.Steps, busy: !p.Idle}
		} else if counts {
			m.polls++
		}
		meters[i] = m
		return m.polls
	}
	w.steps = w.loops.AppendLoopSteps(w.steps[:0])
	for i, steps := range w.steps {
		polls := observe(w.loopMeters, i, indexer.Progress{Steps: steps})
		switch {
		case polls >= stallPolls:
			stalled = fmt.Sprintf("event loop %d", i)
		case polls > 0:
			w.loops.ProbeLoop(i) // it may only be idle
		}
	}
	w.progress = w.lanes.AppendProgress(w.progress[:0])
	for i, p := range w.progress { // a hung lane also blocks loops, so it is the one to name
		if observe(w.laneMeters, i, p) >= stallPolls {
			stalled = fmt.Sprintf("lane %d", i)
		}
	}
	return stalled
}
