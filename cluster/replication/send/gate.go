package send

import (
	"sync"
	"time"
)

// waitCause is what a resync waits for. docs/runbook.md gives the remedy for each.
type waitCause uint8

const (
	waitDeferred   waitCause = iota // its target appears dead or is quarantined
	waitRetry                       // the backoff after a failure
	waitMemory                      // free memory for the dump
	waitSource                      // the dump of another node
	waitIndex                       // this node's lanes
	waitResyncRate                  // Config.Throttle
	waitCPU                         // never; the metric keeps its series
	waitNetwork                     // the target's acknowledgements
	numWaitCauses
)

var waitCauseNames = [numWaitCauses]string{"deferred", "retry", "memory", "source", "index", "copy_rate", "cpu", "network"}

// gate is where a node's resyncs wait. It measures, by cause, the time during which at least one of them did.
// The zero value is ready, and safe for concurrent use.
type gate struct {
	mu     sync.Mutex
	causes [numWaitCauses]waiters
}

type waiters struct {
	count int
	since time.Time     // when count last rose from 0
	total time.Duration // before since
}

// wait calls block, and counts its duration. A running resync blocks nowhere else.
func (g *gate) wait(cause waitCause, block func() error) error {
	g.add(cause, 1)
	defer g.add(cause, -1)
	return block()
}

// hold sets the number of resyncs that a scan has not started, for a cause that wait is never given.
func (g *gate) hold(cause waitCause, resyncs int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.causes[cause].set(resyncs)
}

func (g *gate) add(cause waitCause, resyncs int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	w := &g.causes[cause]
	w.set(w.count + resyncs)
}

func (w *waiters) set(count int) {
	switch {
	case w.count == 0 && count > 0:
		w.since = time.Now()
	case w.count > 0 && count == 0:
		w.total += time.Since(w.since)
	}
	w.count = count
}

// ResyncWaits returns, by cause, for how long at least one resync of this node has waited since New. It includes
// the waits in progress.
func (f *Fanout) ResyncWaits() map[string]time.Duration {
	f.gate.mu.Lock()
	defer f.gate.mu.Unlock()
	waits := make(map[string]time.Duration, numWaitCauses)
	for cause, w := range f.gate.causes {
		if w.count > 0 {
			w.total += time.Since(w.since)
		}
		waits[waitCauseNames[cause]] = w.total
	}
	return waits
}
