package member

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/replication/receive"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport/link"
)

// watchdog makes a stalled node behave like an unresponsive one until it makes progress again: its replicas are
// unreadable, its link sessions are suspended, and it abstains from elections. The zero value reports no stall.
// It is safe for concurrent use.
type watchdog struct {
	part atomic.Pointer[string] // see Stalled
}

// watchedParts lists what a watchdog polls and suspends. All fields are required.
type watchedParts struct {
	Lanes indexer.Index
	Loops *stream.Manager
	Owner *receive.Owner
	Hub   *link.Hub
	Raft  *raftlog.Log
	Log   *slog.Logger
}

// Stalled names the lane or event loop that makes no progress, or returns "".
func (w *watchdog) Stalled() string {
	if part := w.part.Load(); part != nil {
		return *part
	}
	return ""
}

// Run polls the lanes and loops until ctx is done.
func (w *watchdog) Run(ctx context.Context, node watchedParts) error {
	defer w.setStalled(node, "")
	detector := newStallDetector(node.Lanes, node.Loops)
	for last := time.Now(); nextPoll(ctx); last = time.Now() {
		part := detector.poll(time.Since(last))
		switch was := w.Stalled(); part {
		case was:
			continue
		case "":
			node.Log.Info("the index makes progress again", "was_stalled", was)
		default:
			node.Log.Warn("the index makes no progress; this node's replicas and streams are out of service until it does", "stalled", part)
		}
		w.setStalled(node, part)
	}
	return nil
}

func (w *watchdog) setStalled(node watchedParts, part string) {
	stalled := part != ""
	node.Owner.Suspend(stalled)
	node.Hub.Suspend(stalled) // other owners stop trusting this node's streams, and stop waiting for it
	node.Raft.SetUnfit(stalled)
	w.part.Store(&part)
}

// stallPolls is the number of polls without a step after which a lane or loop counts as stalled.
const stallPolls = 2

// loops are the event loops of ingest.
type loops interface {
	AppendLoopSteps(dst []uint64) []uint64
	ProbeLoop(i int)
}

// stallDetector finds lanes and loops that have work and take no step. It measures neither throughput nor
// backlog, so a slow component never counts as stalled. It belongs to the goroutine of watchdog.Run.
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
	late := elapsed > 2*pollEvery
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
