package fanout

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/copywire"
	"github.com/kvcluster/kvcluster/cluster/internal/adapt"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
)

// Fanout is the sending side of replication on one node. Its methods are safe for concurrent use.
//
// Lock order, outermost first:
//
//	build, reports.mu   never held together
//	slot.mu             taken for every frame
//	packing.mu          held while the link numbers a frame
//
// checkpoints.mu is taken before holds. The following are leaves: peers.mu, holds, resyncRequests.mu,
// writers.mu, localResyncs.mu, pacer.mu and gate.mu.
type Fanout struct {
	cfg        Config                // immutable
	index      indexer.CompleteIndex // immutable
	owner      completeOwner         // immutable
	links      completeLinks         // immutable
	log        *slog.Logger          // immutable
	peers      peers                 // has its own lock
	table      atomic.Pointer[table] // current routing table; stored under build
	wake       chan struct{}         // makes Run scan again; capacity 1
	workerIdle chan struct{}         // signals Run that a worker has finished a task; capacity 1
	token      atomic.Uint64         // the latest fence token
	pacer      pacer                 // enforces Config.Throttle; has its own lock
	gate       gate                  // counts the waits of resyncs; has its own lock
	began      time.Time             // origin of clock; immutable

	bufferedBytes atomic.Int64 // size of all frame queues together
	reporting     atomic.Bool  // a report is waiting for acknowledgements, so OnAck must wake Run
	backlog       atomic.Int64 // resyncs that wait for a worker

	// build serializes the construction of tables and guards the list of lingering receivers.
	build struct {
		sync.Mutex
		linger []lingering
	}
	// holds lists the owners that delay all acknowledgements after an adoption.
	holds struct {
		sync.Mutex
		handovers []hold // their leases have not begun
		leased    []hold // the others, oldest first
	}
	// resyncRequests queues the requests from Refill until Run handles them.
	resyncRequests struct {
		mu   sync.Mutex
		list []resyncRequest
	}
	// writers lists every writer created, including closed ones. The slice is only appended to.
	writers struct {
		mu  sync.Mutex
		all []*writer
	}
	// localResyncs holds the running resyncs whose target is this node, so that FlushLocal can cancel them.
	localResyncs struct {
		mu  sync.Mutex
		all map[uint64]*resync // by keyOf
	}
	// reports tracks the layout changes that wait for this node. It has its own lock.
	reports reports
	// count holds the counters of Stats.
	count struct {
		strayed, renewals, resyncRequests, closedSources, overflows atomic.Uint64
	}
}

// resyncRequest records that an owner took a replica out of sync.
type resyncRequest struct {
	peer string         // the owner
	h    indexer.Header // identifies the replica
}

// New returns a Fanout. Its writers work as soon as SetView has been called. Resyncs and reports start
// with Run.
func New(cfg Config) (*Fanout, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg = cfg.withDefaults()
	f := &Fanout{
		cfg: cfg, log: cfg.Logger.With("component", "fanout"), wake: make(chan struct{}, 1), workerIdle: make(chan struct{}, 1),
		began: time.Now(),
		index: adapt.Index(cfg.Index),
		owner: adaptOwner(cfg.Owner),
		links: adaptLinks(cfg.Links),
	}
	f.peers.init(cfg.Name)
	f.table.Store(&table{})
	f.reports.jobs = map[uint64]*jobReport{}
	f.localResyncs.all = map[uint64]*resync{}
	f.pacer.rate = cfg.Throttle
	// Start at a random value, so that fence tokens do not repeat after a restart.
	f.token.Store(rand.Uint64())
	return f, nil
}

// clock returns the monotonic time since New, in nanoseconds. A step of the wall clock must neither shorten
// a wait that other nodes rely on nor extend it.
func (f *Fanout) clock() int64 { return int64(time.Since(f.began)) }

func (f *Fanout) wakeUp() {
	select {
	case f.wake <- struct{}{}:
	default:
	}
}

// Refill schedules a resync of the replica that h identifies, after its owner took it out of sync. For a
// local replica, peer is this node's name. Refill does not block.
func (f *Fanout) Refill(peer string, h indexer.Header) {
	f.resyncRequests.mu.Lock()
	f.resyncRequests.list = append(f.resyncRequests.list, resyncRequest{peer, h})
	f.resyncRequests.mu.Unlock()
	f.count.resyncRequests.Add(1)
	f.wakeUp()
}

// ServeRefill handles the RPC copywire.MethodRefill, with which an owner requests a resync.
func (f *Fanout) ServeRefill(_ context.Context, peer string, req []byte) ([]byte, error) {
	h, err := copywire.DecodeRefill(req)
	if err != nil {
		return nil, fmt.Errorf("refill for %s: %w", peer, err)
	}
	f.Refill(peer, h)
	return nil, nil
}

// is reports whether h names a valid partition of this incarnation and epoch.
func (s *slot) is(h indexer.Header) bool {
	return s.name.Group == h.Group && s.name.Slot == h.Slot && s.name.Life == h.Life && s.epoch == h.Tenure && int(h.Partition) < len(s.position)
}

// handleResyncRequests closes the replicas that their owners reported as out of sync. scan then resyncs them.
func (f *Fanout) handleResyncRequests(t *table) {
	f.resyncRequests.mu.Lock()
	list := f.resyncRequests.list
	f.resyncRequests.list = nil
	f.resyncRequests.mu.Unlock()
	for _, r := range list {
		s := t.slots.get(r.h.Group, r.h.Slot)
		if s == nil || !s.is(r.h) {
			continue
		}
		pe := f.peers.get(r.peer)
		one := newSet(t.partitions)
		one.add(int(r.h.Partition))
		s.mu.Lock()
		s.close(pe, one)
		// The owner may hold content, so the replica must not be reopened as empty.
		s.touched.add(int(r.h.Partition))
		s.cancel(pe, one) // the owner may have discarded what a running resync has sent
		s.mu.Unlock()
	}
}

// resyncNeed names a slot and a peer that needs a resync of it, or local replicas that must be freed.
type resyncNeed struct {
	s  *slot
	to *peer
}

const (
	// rescanInterval is how often Run scans without a wake-up, to start retries that are due. While no replica
	// is missing and no layout change runs, the interval starts at minIdleRescan and doubles up to
	// maxIdleRescan. A wake-up resets it.
	rescanInterval = 200 * time.Millisecond
	minIdleRescan  = time.Second
	maxIdleRescan  = 4 * time.Second
	// The delay between two scans is at least minScanDelay, and at least scanDelayFactor times the duration
	// of the last scan. That limits scans to a tenth of a core. One takes 4 ms for 2,000 slots and 8 nodes.
	// The delay also grows with the slots, so that the streams of a large failover share their scans.
	minScanDelay     = 2 * time.Millisecond
	scanDelayFactor  = 9
	scanDelayPerSlot = 30 * time.Microsecond
)

// Run resyncs replicas and reports layout changes until ctx is done. It returns after all its goroutines
// have exited.
func (f *Fanout) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	work := make(chan resyncNeed)
	for range f.cfg.Workers {
		wg.Go(func() { f.worker(ctx, work) })
	}
	timer := time.NewTimer(0)
	defer timer.Stop()
	var needs []resyncNeed
	idleDelay := minIdleRescan
	for {
		select {
		case <-ctx.Done():
			return fmt.Errorf("fan-out %s: %w", f.cfg.Name, ctx.Err())
		default:
		}
		now := time.Now()
		next := f.expire(now)
		t := f.table.Load()
		f.handleResyncRequests(t)
		var idle bool
		needs, idle = f.scan(t, now, needs[:0])
		f.report(ctx, &wg, t, now)
		due := now.Add(rescanInterval)
		if idle && (t.view == nil || len(t.view.Jobs) == 0) {
			due = now.Add(idleDelay)
			idleDelay = min(2*idleDelay, maxIdleRescan)
		}
		if !next.IsZero() && next.Before(due) {
			due = next
		}
		delay := max(minScanDelay, scanDelayFactor*time.Since(now), time.Duration(t.slots.live)*scanDelayPerSlot)
		earliest := time.Now().Add(delay)
		timer.Reset(max(due.Sub(now), delay))
		// Dispatch resyncs to the workers until the next scan is due.
		for waiting := true; waiting; {
			var to chan resyncNeed
			var next resyncNeed
			f.backlog.Store(int64(len(needs)))
			i := f.next(needs)
			if i >= 0 {
				to = work
				next = needs[i]
			}
			select {
			case <-ctx.Done():
				waiting = false
			case to <- next:
				next.to.activeResyncs.Add(1)
				needs[i] = needs[0]
				needs = needs[1:]
			case <-f.workerIdle:
			case <-f.wake:
				timer.Reset(time.Until(earliest))
				waiting = time.Now().Before(earliest)
				idleDelay = minIdleRescan
			case <-timer.C:
				waiting = false
			}
		}
	}
}

// next returns the index of the next resync to dispatch, or -1 if none may start. A stalled target must not
// occupy all workers, so one worker is left for other targets if there are several workers.
func (f *Fanout) next(needs []resyncNeed) int {
	most := int64(max(1, f.cfg.Workers-1))
	return slices.IndexFunc(needs, func(n resyncNeed) bool { return n.to.activeResyncs.Load() < most })
}

// maxResyncDeferral is how long after its assignment to this node a slot's resyncs may be deferred. They are
// deferred while the slot is catching up (slotEntry.catchingUp), which usually ends soon. The limit exists because
// an engine's replay may take minutes or never end, and layout changes must not wait for it. Resyncs to a peer
// that appears dead are deferred too, because its session lapses within this time.
const maxResyncDeferral = 5 * time.Second

// isNew reports whether this node became the slot's writer less than maxResyncDeferral ago.
func (s *slot) isNew(now time.Time) bool { return now.Sub(s.since) < maxResyncDeferral }

func (f *Fanout) appearsDead(pe *peer) bool { return !pe.self() && !f.cfg.Alive(pe.name) }

// scan checks every replica of this node's slots. It opens empty replicas, frees unrouted ones, and appends
// the resyncs that can start to needs. It calls Config.Renew for slots with lost content once a receiver of that
// content is reachable. idle is true if no replica is missing or waits to be freed locally.
func (f *Fanout) scan(t *table, now time.Time, needs []resyncNeed) (_ []resyncNeed, idle bool) {
	if t.view == nil {
		return needs, true
	}
	idle = true
	deferred := 0
	retrying := 0
	missing := newSet(t.partitions)
	covered := newSet(t.partitions)
	wanted := newSet(t.partitions) // missing on a reachable receiver
	all := f.peers.all()
	quarantines := make([]state.Quarantine, len(all))
	for i, pe := range all {
		quarantines[i] = t.quarantine(pe)
	}
	for s := range t.slots.own {
		s.mu.Lock()
		if s.gone || s.retired {
			s.mu.Unlock()
			continue
		}
		clear(covered)
		if s.pend.parts != nil {
			covered.or(s.pend.parts)
		}
		clear(wanted)
		for i, pe := range all {
			want := t.want(s, pe)
			if !want.empty() && s.openEmpty(t, pe, now) {
				idle = false
			}
			if pe.index < len(s.replicas) {
				if rs := s.replicas[pe.index].resync; rs != nil && rs.complete {
					covered.or(rs.parts)
				}
			}
			stale := s.freeUnrouted(t, pe)
			c := s.live(pe)
			if c == nil {
				continue
			}
			redundant := t.none
			if !quarantines[i].IsZero() {
				redundant = s.redundant(t, pe)
				s.close(pe, redundant)
			}
			covered.or(c.open)
			idle = idle && !stale
			if stale && !now.Before(c.retryAt) {
				needs = append(needs, resyncNeed{s, pe})
				continue
			}
			copy(missing, want)
			missing.and(s.touched)
			missing.andNot(c.open)
			if !missing.empty() {
				idle = false
				wanted.or(missing)
				missing.andNot(redundant)
				switch {
				case c.resync != nil, missing.empty(), c.sess.lapsed.Load():
				case quarantines[i].Isolated(), s.isNew(now) && (t.slots.catchingUp(s) || f.appearsDead(pe)):
					deferred++
				case now.Before(c.retryAt):
					retrying++
				default:
					needs = append(needs, resyncNeed{s, pe})
				}
			}
		}
		copy(missing, s.touched)
		missing.andNot(covered)
		s.pendBlank(missing)
		idle = idle && missing.empty()
		if missing.meets(wanted) && !now.Before(s.renewAt) {
			s.renewAt = now.Add(f.cfg.RenewEvery)
			f.count.renewals.Add(1)
			f.log.Warn("no replica of a slot's blocks is left; starting a new incarnation", "slot", s.name, "partitions", missing.count())
			f.cfg.Renew(s.name.Group, s.name.Slot, s.name.Life)
		}
		s.mu.Unlock()
	}
	f.gate.hold(waitDeferred, deferred)
	f.gate.hold(waitRetry, retrying)
	return needs, idle
}
