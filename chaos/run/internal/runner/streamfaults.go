package runner

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

const (
	// overloadFor leaves about 20 s after the load has reached twice the node's capacity. The
	// backlog is then 10 s old.
	overloadFor = 25 * time.Second
	// overloadQuota is the overloaded node's share of a core.
	overloadQuota = 0.15
	// pastReplayAttempts outlasts three replay timeouts of 3 s, after which the worker is cleared.
	pastReplayAttempts = 13 * time.Second
)

// overload sends a throttled node twice what it can read, on one stream.
func overload(t *trial) error {
	workers := t.traffic.Overloadable()
	worker := workers[t.rng.IntN(len(workers))]
	reader, err := t.traffic.Reader(t.ctx, worker)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(t.nodes, func(n *node) bool { return n.name == reader })
	if i < 0 {
		return fmt.Errorf("the ingest node %q of worker %s is not a member", reader, worker)
	}
	n := t.target(t.nodes[i])[0]

	ctx, cancel := context.WithTimeout(t.ctx, overloadFor)
	var tasks sync.WaitGroup
	var throttleErr error
	tasks.Go(func() { throttleErr = n.throttle(ctx, overloadQuota) })
	tasks.Go(func() {
		for before := n.resident(); transport.Sleep(ctx, 100*time.Millisecond) == nil; {
			t.record.Growth = max(t.record.Growth, n.resident()-before)
		}
	})
	load, err := t.traffic.Overload(ctx, worker, reader)
	cancel()
	tasks.Wait()
	switch {
	case load.Moved:
		t.record.Problems = nil // the move may precede any report
		t.observed("worker %s moved away from the overloaded node", worker)
	case load.Read > 0 && 2*load.Published >= 3*load.Read:
		t.observed("worker %s published %d batches while the node read %d and grew by %d MiB", worker, load.Published, load.Read, t.record.Growth>>20)
	}
	return errors.Join(err, throttleErr)
}

// throttle holds the node to a share of a core until ctx ends. The stops are too short for its peers
// to suspect it. They follow the CPU time that it got, so a busy machine does not throttle it twice.
// Unlike rig.Process.Throttle it saves up no time, so the rate at which the node reads stays steady.
func (n *node) throttle(ctx context.Context, share float64) (err error) {
	const slice, longestStop = 3 * time.Millisecond, 50 * time.Millisecond
	var used, before time.Duration
	for last := time.Now(); transport.Sleep(ctx, slice) == nil; last = time.Now() {
		before = used
		if used, err = n.CPU(); err != nil {
			return err
		}
		if owed := time.Duration(float64(used-before)/share) - time.Since(last); owed > 0 {
			if _, err := n.stopped(func() error { time.Sleep(min(owed, longestStop)); return nil }); err != nil {
				return err
			}
		}
	}
	return nil
}

// resident returns the process's resident memory in bytes, or 0.
func (n *node) resident() int64 {
	var size, pages int64
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/statm", n.PID()))
	_, _ = fmt.Sscan(string(text), &size, &pages)
	return pages * int64(os.Getpagesize())
}

// silenceReplay breaks a subscription while the engine's replay endpoint is silent.
func silenceReplay(t *trial) error {
	before := t.traffic.Unanswered()
	worker, restore, err := t.traffic.SilenceReplay()
	t.record.Targets = []string{worker}
	if err == nil {
		err = t.hold(pastReplayAttempts, t.nodes)
	}
	restore()
	if requests := t.traffic.Unanswered() - before; requests > 0 {
		t.observed("%d replay requests got no response", requests)
	}
	if err != nil {
		return err
	}
	// The fault lasts until the next retry, whose replay marks responses.
	return poll(t.ctx, 250*time.Millisecond, func() error {
		if i := slices.IndexFunc(t.nodes, t.namedAt); i >= 0 {
			return fmt.Errorf("%s still reports %q", t.nodes[i].name, t.record.Problems)
		}
		return nil
	})
}

// restartWithSilentReplay restarts a cluster in which some replay endpoints have never responded.
func restartWithSilentReplay(t *trial) error {
	requests := t.traffic.Unanswered()
	if requests == 0 {
		return errors.New("no silent replay endpoint has received a request")
	}
	t.observed("%d replay requests got no response before", requests)
	return rollingRestart(t)
}
