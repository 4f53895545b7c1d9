package search

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

// viewPollInterval is the delay between checks for a view that is applied but not yet published.
const viewPollInterval = time.Millisecond

// Search serves reads of the whole cluster's index. It is safe for concurrent use.
type Search struct {
	// The fields up to pacer are immutable after New. The others synchronize themselves.
	cfg         Config
	deps        Deps
	log         *slog.Logger
	lease       *lease
	pacer       *pacer
	current     atomic.Pointer[plan]               // cached plan of the latest view
	pauses      atomic.Pointer[map[pauseKey]pause] // handovers being timed; nil if there are none
	horizon     atomic.Pointer[horizon]            // of the latest view that NoteView was given
	peers       sync.Map                           // node name to *peer
	servers     chan *server                       // pool of idle servers
	rotation    atomic.Uint32                      // rotates the choice among equally ranked owners
	remoteReads atomic.Int32                       // number of reads that are waiting for other nodes
	heads       headSizes                          // adaptive head length per partition
	tables      slotTables
	tops        tops
	count       counters
	discarded   counters // of uncounted requests; never read

	calls struct { // outgoing RPCs; guarded by the embedded mutex
		sync.Mutex
		n     int           // RPCs whose callback has not finished
		ended bool          // Run is stopping; no RPC may start
		idle  chan struct{} // closed when ended and n is 0
	}
}

// New returns a Search and registers its RPC handlers. The Search is usable immediately, but all
// responses are stale until Run has obtained a lease.
func New(cfg Config, deps Deps) (*Search, error) {
	cfg.applyDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if err := deps.validate(); err != nil {
		return nil, err
	}
	s := &Search{
		cfg:     cfg,
		deps:    deps,
		log:     cfg.Logger.With("component", "search"),
		lease:   newLease(cfg.TServe),
		pacer:   newPacer(cfg.Hedge, cfg.Deadline),
		servers: make(chan *server, maxIdleServers),
	}
	s.horizon.Store(new(horizon))
	s.calls.idle = make(chan struct{})
	deps.Handle(Method, s.serve)
	deps.HandleQuickly(Method, s.serveQuickly)
	deps.Handle(methodWithTop, s.serveWithTop)
	deps.HandleQuickly(methodWithTop, s.serveQuicklyWithTop)
	return s, nil
}

// Run renews the lease until ctx is done. It then rejects new outgoing RPCs and waits for those in
// flight. Close the Searchers and the Search afterwards.
func (s *Search) Run(ctx context.Context) error {
	s.keepLease(ctx)
	s.calls.Lock()
	s.calls.ended = true
	if s.calls.n == 0 {
		close(s.calls.idle)
	}
	s.calls.Unlock()
	<-s.calls.idle
	return nil
}

// begin registers an outgoing RPC or the reading of a top, which must later call end. It returns false once Run is stopping.
func (s *Search) begin() bool {
	s.calls.Lock()
	defer s.calls.Unlock()
	if s.calls.ended {
		return false
	}
	s.calls.n++
	return true
}

func (s *Search) end() {
	s.calls.Lock()
	defer s.calls.Unlock()
	s.calls.n--
	if s.calls.n == 0 && s.calls.ended {
		close(s.calls.idle)
	}
}

// Close releases the pooled index readers. Incoming RPCs must have stopped.
func (s *Search) Close() {
	for {
		select {
		case x := <-s.servers:
			x.reader.Close()
		default:
			return
		}
	}
}

// catchUp waits until the view is at or above a map index.
func (s *Search) catchUp(ctx context.Context, index uint64) error {
	for s.deps.View().Index < index {
		err := s.deps.WaitApplied(ctx, index)
		if err == nil && s.deps.View().Index < index { // applied, but the view is not published yet
			select {
			case <-ctx.Done():
				err = ctx.Err()
			case <-time.After(viewPollInterval):
			}
		}
		if err != nil {
			return &behindError{node: s.cfg.Name, applied: s.deps.View().Index, wanted: index, cause: err}
		}
	}
	return nil
}

// read serves q from the local trees, and validates the response after reading them. It retries a read
// that raced with a handover.
func (s *Search) read(r indexer.Reader, scratch *scratch, q *readRequest, a *readResponse) {
	for range maxReads {
		if raced := s.readOnce(r, scratch, q, a); !raced {
			return
		}
	}
}

// maxReads limits the attempts of a local read that races with replicas changing their ingest node.
const maxReads = 3

// readOnce makes one attempt. It reports whether slots were unreadable while the shard map changed or a
// replica came in sync, as happens in a handover. The response is valid either way.
func (s *Search) readOnce(r indexer.Reader, scratch *scratch, q *readRequest, a *readResponse) (raced bool) {
	before := s.plan()
	a.index = before.view.Index
	a.unreadable.Reset()
	a.current = false
	a.age = 0
	a.except = q.except
	if !s.owns(before, q.query.Partition, a) {
		return false
	}
	slots := before.slots(q.query.Group)
	scratch.creditable.Set(slots.slotsIn(^a.except))
	scratch.creditable.Remove(slots.catchingUp)
	mark := s.deps.Owner.Mark()
	scratch.readTrees(r, q, a)
	s.deps.Owner.UnreadableOf(&a.unreadable, mark, a.index, q.query.Group, q.query.Partition, scratch.creditable, slots.incarnations)
	if after := s.plan(); after != before {
		except := a.except
		if !s.owns(after, q.query.Partition, a) {
			a.index = after.view.Index
			return false
		}
		if a.except != except { // the requester must learn of the map that took stripes away
			return s.readOnce(r, scratch, q, a)
		}
	}
	// The trees may hold other stripes and unchecked slots, in any state.
	if a.except != 0 || !slots.catchingUp.Empty() {
		a.keep(q, scratch.creditable)
	}
	if q.kind == kindScore {
		scratch.selectRows(&q.selection, a)
	}
	a.current = s.lease.held(a.index)
	if !a.current {
		a.age = s.lease.age(a.index)
	}
	return !a.unreadable.Empty() && (s.deps.Owner.Mark() != mark || s.plan() != before)
}

// owns narrows a response to the stripes that this process may serve (rule Q4), sets its status, and
// reports whether any stripe is left.
func (s *Search) owns(p *plan, id indexer.PartitionID, a *readResponse) bool {
	requested := ^a.except
	a.except |= ^p.segment(id).here
	switch {
	case a.except != shard.AllStripes:
		a.status = statusOK
	case p.view.Owned(uint32(id), s.cfg.Name)&requested != 0:
		a.status = statusNotReady
	default:
		a.status = statusNotOwner
	}
	return a.status == statusOK
}

// scratch holds reusable state for read, so that reads do not allocate. One goroutine uses it at a time.
type scratch struct {
	selector   indexer.Selector
	scorer     indexer.Scorer
	creditable indexer.SlotSet // the slots that a response may credit
}

// readTrees fills a response with what the local trees hold.
func (s *scratch) readTrees(r indexer.Reader, q *readRequest, a *readResponse) {
	switch q.kind {
	case kindScore:
		s.score(r, q, &a.scores)
	case kindTop:
		q.top.scorePrefixes(r, s, a)
	case kindExplain:
		a.states = r.Explain(q.query, q.slot, a.states[:0])
	case kindPath:
		a.path = r.AppendPath(a.path[:0], indexer.SequenceQuery{
			Group:     q.query.Group,
			Partition: q.query.Partition,
			Anchor:    q.query.Anchor,
			Before:    q.before,
			Sequence:  q.query.Locals,
		})
	}
}
