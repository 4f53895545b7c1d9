package member

import (
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

const (
	// watchEvery is the interval between two polls of the lanes and loops.
	watchEvery = time.Second
	// stallPolls is the number of polls without a step after which a lane or loop counts as stalled.
	stallPolls = 2
)

// loops are the event loops of ingest.
type loops interface {
	AppendLoopSteps(dst []uint64) []uint64
	ProbeLoop(i int)
}

// watchdog finds lanes and loops that have work and take no step. It measures neither throughput nor
// backlog, so a slow component never counts as stalled. It belongs to the goroutine of watchProgress.
type watchdog struct {
	lanes indexer.ProgressReporter // nil = the writers apply their frames themselves
	loops loops

	laneMeters, loopMeters map[int]stepMeter  // by lane or loop number
	wasLate                bool               // the previous poll was late
	progress               []indexer.Progress // reused buffer
	steps                  []uint64           // reused buffer
}

// stepMeter counts the polls since a component's last step.
type stepMeter struct {
	steps uint64
	polls int
	busy  bool // it had work at the previous poll; work that came later may have waited only a moment
}

func newWatchdog(index indexer.Index, l loops) *watchdog {
	lanes, _ := index.(indexer.ProgressReporter)
	return &watchdog{lanes: lanes, loops: l, laneMeters: map[int]stepMeter{}, loopMeters: map[int]stepMeter{}}
}

// poll names a stalled component, or returns "". elapsed is the time since the previous poll.
func (w *watchdog) poll(elapsed time.Duration) (stalled string) {
	// After a pause of the whole process, this goroutine may simply be the first to run.
	late := elapsed > 2*watchEvery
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
		switch polls := observe(w.loopMeters, i, indexer.Progress{Steps: steps}); {
		case polls >= stallPolls:
			stalled = fmt.Sprintf("event loop %d", i)
		case polls > 0:
			w.loops.ProbeLoop(i) // it may only be idle
		}
	}
	if w.lanes != nil {
		w.progress = w.lanes.AppendProgress(w.progress[:0])
	}
	for i, p := range w.progress { // a hung lane also blocks loops, so it is the one to name
		if observe(w.laneMeters, i, p) >= stallPolls {
			stalled = fmt.Sprintf("lane %d", i)
		}
	}
	return stalled
}
