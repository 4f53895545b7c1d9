package send

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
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
// writers.mu, localResyncs.mu, suspects.mu, pacer.mu and waits.mu.
type Fanout struct {
	cfg        Config                // immutable
	index      indexer.Index         // immutable
	owner      Owner                 // immutable
	links      Links                 // immutable
	log        *slog.Logger          // immutable
	peers      peers                 // has its own lock
	table      atomic.Pointer[table] // current routing table; stored under build
	wake       chan struct{}         // makes Run scan again; capacity 1
	workerIdle chan struct{}         // signals Run that a worker has finished a task; capacity 1
	token      atomic.Uint64         // the latest fence token
	pacer      pacer                 // enforces Config.Throttle; has its own lock
	waits      waitMeter             // counts the waits of resyncs; has its own lock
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
	// resyncRequests queues the requests from ResyncRequest until Run handles them.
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
	// suspects has the slots that the next scan must visit. It has its own lock.
	suspects suspects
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
		index: cfg.Index,
		owner: cfg.Owner,
		links: cfg.Links,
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

// wakeUp asks for a scan of all slots.
func (f *Fanout) wakeUp() {
	f.suspects.all.Store(true)
	f.signalRun()
}

// wakeFor asks for a scan of one slot.
func (f *Fanout) wakeFor(s *slot) {
	f.suspects.add(s)
	f.signalRun()
}

func (f *Fanout) signalRun() {
	select {
	case f.wake <- struct{}{}:
	default:
	}
}

// ResyncRequest schedules a resync of the replica that h identifies, after its owner took it out of sync. For a
// local replica, peer is this node's name. Refill does not block.
func (f *Fanout) ResyncRequest(peer string, h indexer.Header) {
	f.resyncRequests.mu.Lock()
	f.resyncRequests.list = append(f.resyncRequests.list, resyncRequest{peer, h})
	f.resyncRequests.mu.Unlock()
	f.count.resyncRequests.Add(1)
	f.signalRun()
}

// ServeResyncRequest handles the RPC wire.MethodResyncRequest, with which an owner requests a resync.
func (f *Fanout) ServeResyncRequest(_ context.Context, peer string, req []byte) ([]byte, error) {
	h, err := wire.DecodeResyncRequest(req)
	if err != nil {
		return nil, fmt.Errorf("refill for %s: %w", peer, err)
	}
	f.ResyncRequest(peer, h)
	return nil, nil
}

// is reports whether h names a valid partition of this incarnation and epoch.
func (s *slot) is(h indexer.Header) bool {
	return s.name.Group == h.Group && s.name.Slot == h.Slot && s.name.Incarnation == h.Incarnation && s.epoch == h.AssignmentEpoch && int(h.Partition) < len(s.position)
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
		f.suspects.add(s)
	}
}
