package sim

import (
	"testing/synctest"
	"time"
)

// Counts is what happened in a schedule.
type Counts struct {
	Steps                 map[string]int
	Batches, Acknowledged int
	Believed, Timely      int // states that a reader called acknowledged before they were seen to be; looks at owners that must not be late
	Lives                 int // new ones of engines that had one
	LateLinks             int
	Asked, None           int64
	Partial, Stale        int64
	PartialLate           int64 // of Partial: asked when something of every engine was acknowledged
	Judged, Moving, Rows  int64
	Full                  int64 // scores with a lower bound above 0
	Host, Disk            int64 // scores to which that tier had to add blocks
	Resumed, Cut          int64 // hybrid scores with a lower bound above 0; those that a missing checkpoint had to shorten
	Striped               int64 // answers judged on striped partitions
	Jobs, Takeovers       int   // layout changes, and readers that changed
	Survived, Refused     int   // lives that went on after all nodes were down, and snapshots that were damaged
	Shed                  int   // blocks that were missing in the end, for want of room
	Decided, Undecided    int   // commands of clients that judge the log, with and without an answer
	Reads, Vouched        int   // log indexes that were asked for; looks at a node that vouched for a map that was not the latest
	Virtual               time.Duration
}

// Add adds up what happened in several schedules.
func (c *Counts) Add(o Counts) {
	if c.Steps == nil {
		c.Steps = map[string]int{}
	}
	for k, n := range o.Steps {
		c.Steps[k] += n
	}
	c.Batches += o.Batches
	c.Acknowledged += o.Acknowledged
	c.Believed += o.Believed
	c.Timely += o.Timely
	c.Lives += o.Lives
	c.LateLinks += o.LateLinks
	c.Jobs += o.Jobs
	c.Takeovers += o.Takeovers
	c.Survived += o.Survived
	c.Refused += o.Refused
	c.Shed += o.Shed
	c.Asked += o.Asked
	c.None += o.None
	c.Partial += o.Partial
	c.PartialLate += o.PartialLate
	c.Stale += o.Stale
	c.Judged += o.Judged
	c.Moving += o.Moving
	c.Rows += o.Rows
	c.Full += o.Full
	c.Host += o.Host
	c.Disk += o.Disk
	c.Resumed += o.Resumed
	c.Cut += o.Cut
	c.Striped += o.Striped
	c.Decided += o.Decided
	c.Undecided += o.Undecided
	c.Reads += o.Reads
	c.Vouched += o.Vouched
	c.Virtual += o.Virtual
}

// Report is the outcome of a schedule.
type Report struct {
	Failures []string
	Lines    []string // the schedule as it was carried out
	Counts   Counts
}

// Run carries a schedule out. It must be called in a testing/synctest bubble.
func Run(cfg Config, steps []Step) Report {
	w := newWorld(cfg)
	w.counts.Steps = map[string]int{}
	w.begin()
	for i := range steps {
		if w.failed() {
			break
		}
		w.do(&steps[i])
	}
	if !w.failed() {
		w.finish()
		w.check(w.raft.tooManyTerms(len(steps)))
	}
	w.end()
	synctest.Wait()
	t := &w.tally
	w.counts.Asked, w.counts.None, w.counts.Partial, w.counts.PartialLate, w.counts.Stale = t.asked.Load(), t.none.Load(), t.partial.Load(), t.late.Load(), t.stale.Load()
	w.counts.Judged, w.counts.Moving, w.counts.Rows, w.counts.Full = t.judged.Load(), t.moving.Load(), t.rows.Load(), t.full.Load()
	w.counts.Host, w.counts.Disk, w.counts.Resumed, w.counts.Cut = t.host.Load(), t.disk.Load(), t.resumed.Load(), t.cut.Load()
	w.counts.Striped = t.striped.Load()
	w.ledger.count(&w.counts)
	w.counts.Virtual = time.Since(w.began)
	w.counts.Refused += len(w.which((*node).refused))
	w.mu.Lock()
	defer w.mu.Unlock()
	return Report{Failures: w.mu.failures, Lines: w.mu.lines, Counts: w.counts}
}
