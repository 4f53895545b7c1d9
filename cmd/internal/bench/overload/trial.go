package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/limited"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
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
	Row                           string
	Mbit, CPU, Surge              float64
	Quota, Capacity               float64
	Reference                     *surgeResult `json:",omitempty"` // of the preceding referenceRow
	Timeout, Hold, Watch, Profile int
	Skew, Quick                   bool
}

var defaultTrial = trialSpec{Row: "join-nic", Mbit: 125, Surge: 2, Timeout: 120, Hold: 40, Watch: 300}

// trial is one run of a row.
type trial struct {
	trialSpec
	*limited.Cluster
	row           row
	result        *result
	weights       []int  // each worker's part of the events
	afterRecovery func() // adds the findings of an impairment; may be nil
}

// errNoRecovery ends a trial whose findings already say so.
var errNoRecovery = errors.New("no recovery")

func (s trialSpec) run(ctx context.Context, cfg limited.Config, out io.Writer, r *result) error {
	row := rows[s.Row]
	cfg.Hosts, cfg.CardMbit, cfg.Replay, cfg.Disks = row.hosts, row.card*s.Mbit, row.replay, row.hangsDisk
	cfg.Proxy = row.proxy
	if row.peakWorkers > 0 {
		cfg.Apart = true
		cfg.Threads = cmp.Or(row.threads, cfg.Threads)
		cfg.PromptTokens = peakPromptTokens
		cfg.Decodes = 0
	}
	c, err := limited.Open(ctx, cfg, row.first, out)
	if err != nil {
		return err
	}
	t := &trial{trialSpec: s, Cluster: c, row: row, result: r, weights: slices.Repeat([]int{1}, cfg.Workers)}
	if s.Skew {
		if err := t.skew(); err != nil {
			return err
		}
	}
	err = row.play(t)
	if errors.Is(err, errNoRecovery) {
		err = nil
	}
	r.Timeline = c.Timeline
	if len(r.Timeline) == 0 {
		return err
	}
	var blocks int
	c.WithFleet(func(f *pacedfleet.Fleet) { blocks = f.Held() })
	losses, finishErr := c.Finish()
	r.checkTimeline(row, losses, blocks)
	return errors.Join(err, finishErr)
}

// load plays a part of the trial's load.
func (t *trial) load(part float64, bound time.Duration) {
	t.SetLoad(limited.Load{Mbit: part * t.Mbit, Queries: probeRate, Bound: bound, Unrestricted: true})
}

// recover waits until the scores are steady after an event. With settle it also waits until all moves have ended
// and the load is balanced. A relapse until then counts towards the time of the recovery.
func (t *trial) recover(event string, settle bool) error {
	from := t.Note("%s", event)
	if err := t.Run(quietSeconds); err != nil {
		return err
	}
	for {
		phase := t.Timeline[from:]
		_, clean := phase.Recovery()
		steady, expired := clean >= steadySeconds, phase.Seconds() >= float64(t.Timeout)
		state, balanced := "", true
		if settle && (steady || expired) {
			state, balanced = t.balance()
		}
		if steady && balanced || expired {
			t.result.checkRecovery(t.row, event, phase)
			if settle {
				t.result.add("balance", balanced, "after %.0f s: %s", phase.Seconds(), state)
			}
			if !steady {
				return errNoRecovery
			}
			return nil
		}
		if err := t.Run(2); err != nil {
			return err
		}
	}
}

// profileFirst writes consecutive CPU profiles of the first node, if the flag is set, until stop is called.
func (t *trial) profileFirst() (stop func() error) {
	var stopped atomic.Bool
	var profiles errgroup.Group
	profiles.Go(func() (err error) {
		for from := 0; t.Profile > 0 && err == nil && !stopped.Load(); from += t.Profile {
			err = t.WriteProfile(0, t.Profile, filepath.Join(t.Dir, fmt.Sprintf("n1-%ds.pprof", from)))
		}
		return err
	})
	return func() error {
		stopped.Store(true)
		return profiles.Wait()
	}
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
	loads, even := eventLoads(streams.Nodes, t.weights, t.Running())
	return fmt.Sprintf("at rest, with event loads of %.2f times the share", loads), even
}

func nodeName(i int) string { return fmt.Sprint("n", i+1) }
