package receive

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport/link"
)

// Owner is the receiving side of one node. It holds the table of replicas and the sessions that write to
// them. Its methods are safe for concurrent use unless their comments say otherwise.
//
// Locks:
//
//	mu        sessions, and work that Run has not started; taken before dumps.mu
//	dumps.mu  retained dumps
//	table.mu  growth of the table; taken before slot.mu (table.ifVacant)
//	slot.mu   a slot's gate and cursor
//
// queue.mu, faults.mu and the lock inside applyBarrier are taken alone. No lock is held while waiting or
// while calling the index, the links or a callback.
type Owner struct {
	cfg   Config        // immutable, with defaults applied
	index indexer.Index // immutable
	log   *slog.Logger  // immutable
	table table         // all replicas; synchronizes itself

	// routes and carriers are copy-on-write and read without locks. They are replaced under mu, except
	// that Run empties routes once mu.ended is set. A carrier ID is freed when no record refers to it.
	routes   atomic.Pointer[map[uint64]*sessionWorker] // by session number, which the hub never reuses
	carriers atomic.Pointer[[]*carrier]                // by carrier ID; nil = free
	version  atomic.Uint64                             // logical clock; see Mark

	// All replicas are unreadable while suspended is set, and for marks older than resumedAt. See Suspend.
	suspended atomic.Bool
	resumedAt atomic.Uint64 // version at which the last suspension ended
	sweeping  applyBarrier  // pending while Sweep has unapplied clears

	wake chan struct{} // wakes Run; capacity 1

	// mu guards the fields in it.
	mu struct {
		sync.Mutex
		peers     map[string]*sessionWorker // the latest session of each peer
		workers   []*sessionWorker          // all whose goroutine has not finished
		unstarted []*sessionWorker          // workers that Run has not started yet
		retires   []retirement              // retirements that Run has not started yet
		ended     bool                      // Run is shutting down or has returned
	}
	dumps  dumps    // has its own lock
	faults faults   // has its own lock
	count  counters // atomic
}

// carrier is the writer of a set of replicas: a link session, or this node's own fanout.
type carrier struct {
	session    link.Session // immutable; zero for the local carrier
	superseded atomic.Bool  // the peer has begun a newer session or was forgotten

	// The link may become current again before this node has applied what it received. The carrier
	// therefore counts as silent until resumed equals silences, which happens once everything received
	// before the resumption is applied.
	silences  atomic.Uint64 // number of OnSilence calls
	resumed   atomic.Uint64 // number of the last silence that has ended
	resumedAt atomic.Uint64 // Owner.version when that silence ended
}

func (c *carrier) silent() bool { return c.silences.Load() != c.resumed.Load() }

// resume ends the silence with the given number. The carrier stays silent if a later silence has begun.
func (o *Owner) resume(c *carrier, silence uint64) {
	c.resumedAt.Store(o.version.Add(1))
	c.resumed.Store(silence)
}

// New returns an Owner without replicas.
func New(cfg Config) (*Owner, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg = cfg.withDefaults()
	o := &Owner{cfg: cfg, log: cfg.Logger.With("component", "owner", "node", cfg.Name), wake: make(chan struct{}, 1)}
	o.index = cfg.Index
	o.mu.peers = map[string]*sessionWorker{}
	o.routes.Store(&map[uint64]*sessionWorker{})
	o.carriers.Store(&[]*carrier{nil, {}})
	o.dumps.mu.kept = map[dumpKey]*dump{}
	o.faults.mu.pending = map[string][]fault{}
	return o, nil
}

func (o *Owner) signal() {
	select {
	case o.wake <- struct{}{}:
	default:
	}
}

// Run runs the owner's goroutines until ctx is done, and returns after all of them have exited. Payloads
// that arrive before Run are queued.
func (o *Owner) Run(ctx context.Context) error {
	var all sync.WaitGroup
	busy := false // a batch of retirements is running
	finished := make(chan struct{}, 1)
	timer := time.NewTimer(o.cfg.DumpTTL)
	defer timer.Stop()
	for ctx.Err() == nil {
		o.mu.Lock()
		unstarted := o.mu.unstarted
		o.mu.unstarted = nil
		var retires []retirement
		if !busy {
			retires, o.mu.retires = o.mu.retires, nil
		}
		o.mu.Unlock()
		for _, w := range unstarted {
			all.Go(func() { w.run(ctx) })
		}
		if len(retires) > 0 {
			busy = true
			all.Go(func() {
				o.retire(ctx, retires)
				finished <- struct{}{}
			})
		}
		for _, peer := range o.faults.takeUnstarted() {
			all.Go(func() { o.reportFaults(ctx, peer) })
		}
		select {
		case <-ctx.Done():
		case <-o.wake:
		case <-finished:
			busy = false
		case <-timer.C:
			o.dumps.expire(time.Now())
			timer.Reset(o.cfg.DumpTTL / 4)
		}
	}
	o.mu.Lock()
	o.mu.ended = true
	rest := o.mu.retires
	o.mu.retires = nil
	o.mu.Unlock()
	o.routes.Store(&map[uint64]*sessionWorker{})
	all.Wait()
	o.dumps.end()
	for _, r := range rest {
		r.done(fmt.Errorf("retire slot %d of group %d: %w", r.slot.Slot, r.slot.Group, ErrClosed))
	}
	return nil
}

// carrier returns the carrier with the given ID, or nil if the ID is free.
func (o *Owner) carrier(id uint32) *carrier {
	if c := *o.carriers.Load(); int(id) < len(c) {
		return c[id]
	}
	return nil
}

// addCarrier registers a session under the lowest free carrier ID and returns it. The caller holds mu.
func (o *Owner) addCarrier(s link.Session) uint32 {
	next := slices.Clone(*o.carriers.Load())
	id := localCarrier + 1
	for id < len(next) && next[id] != nil {
		id++
	}
	if id == len(next) {
		next = append(next, nil)
	}
	next[id] = &carrier{session: s}
	o.carriers.Store(&next)
	return uint32(id)
}

// remove unregisters a worker and frees its carrier ID. No record may still refer to that ID.
func (o *Owner) remove(w *sessionWorker) {
	o.mu.Lock()
	defer o.mu.Unlock()
	next := slices.Clone(*o.carriers.Load())
	next[w.id] = nil
	o.carriers.Store(&next)
	o.mu.workers = slices.DeleteFunc(o.mu.workers, func(v *sessionWorker) bool { return v == w })
}
