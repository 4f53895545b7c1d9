package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
)

const (
	probeRate = 40 // per second
	// steadySeconds of exact and unmarked scores end a recovery. They exceed the timeout of a probe.
	steadySeconds = 5
	// quietSeconds without a move of a stream mean that the cluster is at rest. No phase is shorter.
	quietSeconds = 10
)

// trialSpec selects a row. The flags of check describe the fields.
type trialSpec struct {
	Row                                string
	Mbit, CPU, Surge                   float64
	Quota, Capacity                    float64
	Reference                          *surgeResult `json:",omitempty"` // of the preceding referenceRow
	TimeoutSeconds, Hold, WatchSeconds int
	Quick                              bool
}

var defaultTrial = trialSpec{Row: "join-nic", Mbit: 125, Surge: 2, TimeoutSeconds: 120, Hold: 40, WatchSeconds: 300}

// trial is one run of a row.
type trial struct {
	trialSpec
	*driver.Traffic
	row           row
	result        *result
	weights       []int  // each worker's part of the events
	afterRecovery func() // adds the findings of an impairment; may be nil
}

// errNoRecovery ends a trial whose findings already say so.
var errNoRecovery = errors.New("no recovery")

func (j *job) runTrial(s *bench.Scenario, out io.Writer, r *result) {
	row, tokens := rows[j.Trial.Row], promptTokens
	j.Limits.Hosts, j.Limits.CardMbit, j.Limits.Disks = row.hosts, row.card*j.Trial.Mbit, row.hangsDisk
	j.Fleet.Replay, j.Fleet.Serve = row.replay, row.proxy
	if row.peakWorkers > 0 {
		j.Limits.Apart = true
		j.Limits.Threads = cmp.Or(row.threads, j.Limits.Threads)
		j.Decodes = 0
		tokens = peakPromptTokens
	}
	t := &trial{trialSpec: *j.Trial, Traffic: j.open(s, row.first, tokens, out), row: row, result: r, weights: slices.Repeat([]int{1}, j.Fleet.Workers)}
	r.try(func() { row.play(t) })
	if r.Timeline = t.Timeline; len(r.Timeline) > 0 {
		var blocks, losses int
		t.WithFleet(func(f *pacedfleet.Fleet) { blocks = f.Held() })
		r.try(func() { losses = finish(t.Traffic) })
		r.checkTimeline(row, losses, blocks)
	}
}

// prefill has every worker start a request at once.
func (t *trial) prefill() {
	t.WithFleet(func(f *pacedfleet.Fleet) {
		for i := range f.Workers {
			f.Prefill(i)
		}
	})
}

// load plays a part of the trial's load.
func (t *trial) load(part float64, bound time.Duration) {
	t.SetLoad(driver.Load{Mbit: part * t.Mbit, Probes: probeRate, Bound: bound, Unrestricted: true})
}

// recover waits until the scores are steady after an event. With settle it also waits until all moves have ended
// and the load is balanced. A relapse until then counts towards the time of the recovery.
func (t *trial) recover(event string, settle bool) {
	from := t.Note("%s", event)
	for t.Run(quietSeconds); ; t.Run(2) {
		phase := t.Timeline[from:]
		_, clean := phase.Recovery()
		steady, expired := clean >= steadySeconds, phase.Seconds() >= float64(t.TimeoutSeconds)
		state, balanced := "", true
		if settle && (steady || expired) {
			state, balanced = t.balance()
		}
		if steady && balanced || expired {
			t.result.checkRecovery(t.row, event, phase)
			if settle {
				t.result.Add("balance", balanced, "after %.0f s: %s", phase.Seconds(), state)
			}
			bench.Require(steady, errNoRecovery, "%s", event)
			return
		}
	}
}

// comeToRest plays a part of the load until the scores are steady and the replicas are in place.
func (t *trial) comeToRest(part float64) {
	t.load(part, staleBound)
	t.RunToRest(t.TimeoutSeconds, func(phase driver.Timeline) bool {
		_, clean := phase.Recovery()
		return clean >= steadySeconds
	})
}

// balance describes the nodes' event loads, and reports whether they are even and at rest.
func (t *trial) balance() (string, bool) {
	if t.Timeline.Tail(quietSeconds).StreamsMoved() {
		return "streams still move", false
	}
	if err := t.Settled(); err != nil {
		return "replicas are not settled: " + err.Error(), false
	}
	streams, err := t.Streams()
	if err != nil {
		return err.Error(), false
	}
	loads, even := eventLoads(streams.Nodes, t.weights, len(t.Nodes()))
	return fmt.Sprintf("at rest, with event loads of %.2f times the share", loads), even
}
