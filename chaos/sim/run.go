package sim

import (
	"testing/synctest"
	"time"
)

// Counts holds the statistics of one or more schedules.
type Counts struct {
	Steps                  map[string]int // by kind
	Batches, Acknowledged  int            // published batches; states acknowledged through markers
	Believed, Timely       int            // states acknowledged on the ingest node's report; timeliness checks of owners
	Incarnations           int            // incarnations that replaced an earlier one
	LateLinks, Quarantines int
	Pushers, LostForGood   int   // guests that pushed their events; nodes that never returned to one
	Asked, None            int64 // queries; those without a response
	Partial, Stale         int64
	PartialLate            int64 // partial responses to queries that began after every engine's first acknowledgement
	Checked, Moving, Rows  int64 // checked responses; those concurrent with writes; those of Moving with a score above 0
	Full                   int64 // scores with a lower bound above 0
	Host, Disk             int64 // scores to which that tier had to add blocks
	Resumed, Cut           int64 // hybrid scores with a lower bound above 0; those that a missing checkpoint had to shorten
	Striped                int64 // checked responses from striped partitions
	Tops                   TopCounts
	Jobs, Failovers        int                      // layout changes; stream reassignments
	Survived, Refused      int                      // incarnations that survived a full outage; nodes that rejected a damaged snapshot
	Doubted                int                      // idle engines whose missing blocks required a doubt at the end
	Shed                   int                      // blocks missing at the end because of the memory limit
	Decided, Undecided     int                      // commands in the ledger with and without a response
	Reads, Vouched         int                      // checked read indexes; checked age claims for outdated shard maps
	KeptHoles              int                      // schedules whose engines evicted inner blocks until the aftermath
	ResyncWaits            map[string]time.Duration // by cause, of the processes that ran until the end
	LongestJoin            time.Duration            // that a node waited for its share in the aftermath
	Virtual                time.Duration            // elapsed virtual time
}

// Add adds o to c.
func (c *Counts) Add(o Counts) {
	if c.Steps == nil {
		c.Steps = map[string]int{}
	}
	for k, n := range o.Steps {
		c.Steps[k] += n
	}
	c.addResyncWaits(o.ResyncWaits)
	c.KeptHoles += o.KeptHoles
	c.Batches += o.Batches
	c.Acknowledged += o.Acknowledged
	c.Believed += o.Believed
	c.Timely += o.Timely
	c.Incarnations += o.Incarnations
	c.LateLinks += o.LateLinks
	c.Quarantines += o.Quarantines
	c.Pushers += o.Pushers
	c.LostForGood += o.LostForGood
	c.Jobs += o.Jobs
	c.Failovers += o.Failovers
	c.Survived += o.Survived
	c.Refused += o.Refused
	c.Shed += o.Shed
	c.Doubted += o.Doubted
	c.Asked += o.Asked
	c.None += o.None
	c.Partial += o.Partial
	c.PartialLate += o.PartialLate
	c.Stale += o.Stale
	c.Checked += o.Checked
	c.Moving += o.Moving
	c.Rows += o.Rows
	c.Full += o.Full
	c.Host += o.Host
	c.Disk += o.Disk
	c.Resumed += o.Resumed
	c.Cut += o.Cut
	c.Striped += o.Striped
	for s, n := range o.Tops {
		c.Tops[s] += n
	}
	c.Decided += o.Decided
	c.Undecided += o.Undecided
	c.Reads += o.Reads
	c.Vouched += o.Vouched
	c.LongestJoin = max(c.LongestJoin, o.LongestJoin)
	c.Virtual += o.Virtual
}

func (c *Counts) addResyncWaits(waits map[string]time.Duration) {
	if c.ResyncWaits == nil {
		c.ResyncWaits = map[string]time.Duration{}
	}
	for cause, d := range waits {
		c.ResyncWaits[cause] += d
	}
}

// Report is the outcome of a schedule.
type Report struct {
	Failures []string
	Lines    []string // log of the executed steps
	Counts   Counts
}

// Run executes a schedule. It must be called in a testing/synctest bubble.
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
	if !w.failed() {
		w.checkAftermath()
	}
	if !w.failed() {
		w.checkRemains()
	}
	if !w.failed() {
		w.checkDoubtsEnd()
	}
	for _, n := range w.up() {
		w.counts.addResyncWaits(n.member.Fanout().ResyncWaits())
	}
	w.end()
	synctest.Wait()
	t := &w.tally
	w.counts.Asked, w.counts.None, w.counts.Partial, w.counts.PartialLate, w.counts.Stale = t.asked.Load(), t.none.Load(), t.partial.Load(), t.late.Load(), t.stale.Load()
	w.counts.Checked, w.counts.Moving, w.counts.Rows, w.counts.Full = t.checked.Load(), t.moving.Load(), t.rows.Load(), t.full.Load()
	w.counts.Host, w.counts.Disk, w.counts.Resumed, w.counts.Cut = t.host.Load(), t.disk.Load(), t.resumed.Load(), t.cut.Load()
	w.counts.Striped = t.striped.Load()
	w.counts.Tops = t.tops.counts()
	w.ledger.count(&w.counts)
	w.counts.Virtual = time.Since(w.began)
	w.counts.Refused += len(w.which((*node).refused))
	w.mu.Lock()
	defer w.mu.Unlock()
	return Report{Failures: w.mu.failures, Lines: w.mu.lines, Counts: w.counts}
}
