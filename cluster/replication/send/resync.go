package send

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/buffers"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport"
)

// source identifies where a resync gets its content.
type source uint8

const (
	fromSelf    source = iota // a dump of this node's open replica
	fromPeer                  // a dump of a peer's open replica, taken at a fence
	fromPending               // no replica exists yet, and slot.pend has all frames
	freeOnly                  // no content: the task only frees local replicas
)

// Reasons why a resync fails.
var (
	errLost     = errors.New("the session was lost")
	errCanceled = errors.New("canceled")
	errSource   = errors.New("the source's replica is out of sync")
	errStalled  = errors.New("the target does not acknowledge")
	errForeign  = errors.New("this node's replica has another writer, or its index refused the content")
)

// resync makes some replicas of a slot at one target equal to those at a source. It sends the frames that
// rebuild the source's dump, then the frames written since the dump, and only then opens the replicas.
//
//	fence or dump      start buffering the target's frames
//	  |  fetch the dump, rebuild it as frames, send them
//	  |  send the buffered frames while more arrive
//	end                with the slot locked, send the remaining frames and open the replicas
//
// One worker goroutine runs a resync from beginResync to done.
type resync struct {
	// Set by beginResync and then immutable, except that finishLocal removes rejected partitions from parts
	// with the slot locked.
	f      *Fanout
	s      *slot
	target *peer
	sess   *session // the target's session when the resync began
	from   source
	at     *peer                 // the source node, for fromSelf and fromPeer
	token  uint64                // identifies the fence, for fromPeer
	fenced *session              // the session that carries the fence, for fromPeer
	parts  set                   // the partitions to transfer
	list   []indexer.PartitionID // parts as a sorted list
	// positions holds, for fromPeer, the sequence that each partition's replica must have had at the fence.
	positions map[indexer.PartitionID]uint64

	memory *buffers.Buffer // of the dump; belongs to run

	// Guarded by s.mu.
	queue      queue // frames written since the fence or dump
	overflowed bool  // the queue exceeded its limit and was dropped
	canceled   bool  // the resync must fail at its next check
	complete   bool  // this node has the content, so the source is no longer needed

	ended chan struct{} // closed by done; any goroutine may wait on it
}

// buffer queues a frame until the end of the resync. The caller holds the slot's lock.
func (rs *resync) buffer(e bufferedFrame) {
	if rs.overflowed {
		return
	}
	if !rs.f.enqueue(&rs.queue, e) {
		rs.overflowed = true
		rs.f.count.overflows.Add(1)
		rs.f.release(&rs.queue)
	}
}

// cancel makes the resync fail at its next check. The caller holds the slot's lock.
func (rs *resync) cancel() { rs.canceled = true }

// beginResync creates a resync for the replicas that pe lacks, or returns nil if none can start. It picks
// the source of the first available partition and includes all partitions with the same source. If the source
// is a peer, beginResync sends the fence. Local replicas that must be freed take precedence.
func (s *slot) beginResync(t *table, pe *peer, now time.Time) *resync {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.gone || s.retired || !pe.up() {
		return nil
	}
	c := s.replicasAt(pe)
	if c.resync != nil || now.Before(c.retryAt) {
		return nil
	}
	rs := &resync{f: s.f, s: s, target: pe, sess: c.sess, parts: newSet(t.partitions), ended: make(chan struct{})}
	if pe.self() && s.hasUnrouted(t, pe) {
		rs.from = freeOnly
		rs.parts.or(c.had)
		rs.parts.andNot(t.routed(s, pe))
		rs.list = rs.parts.list()
		c.open.andNot(rs.parts)
		c.resync = rs
		return rs
	}
	missing := t.want(s, pe).clone()
	missing.and(s.touched)
	missing.andNot(c.open)
	missing.andNot(s.redundant(t, pe))
	for _, p := range missing.list() {
		from, at, ok := s.sourceOf(p, pe)
		switch {
		case !ok:
			continue
		case rs.parts.empty():
			rs.from = from
			rs.at = at
		case rs.from != from || rs.at != at:
			continue
		}
		rs.parts.add(int(p))
	}
	if rs.parts.empty() {
		return nil
	}
	rs.list = rs.parts.list()
	switch rs.from {
	case fromPeer:
		rs.token = s.f.token.Add(1)
		rs.fenced = s.replicas[rs.at.index].sess
		if !s.f.sendControl(rs.fenced, wire.AppendFence(nil, rs.token, s.name, rs.list)) {
			return nil
		}
		c.buffering.or(rs.parts)
		rs.positions = map[indexer.PartitionID]uint64{}
		for _, p := range rs.list {
			rs.positions[p] = s.position[p]
		}
	case fromPending:
		s.pend.busy = true
		rs.complete = true
	}
	c.had.or(rs.parts)
	c.resync = rs
	return rs
}

// sourceOf selects the source for partition p. It prefers pending frames, then the local replica, then a peer
// that is a ready owner, then another responsive peer, and last a peer that appears dead or failed recently.
// The caller holds s.mu.
func (s *slot) sourceOf(p indexer.PartitionID, target *peer) (from source, at *peer, ok bool) {
	if s.pend.parts != nil && s.pend.parts.has(int(p)) {
		return fromPending, nil, !s.pend.busy
	}
	best := 0
	v := s.f.table.Load().view
	for _, pe := range s.f.peers.all() {
		c := s.live(pe)
		if c == nil || pe == target || !c.open.has(int(p)) {
			continue
		}
		rank := 1
		switch {
		case pe.self():
			return fromSelf, pe, true
		case c.sess.lapsed.Load() || s.f.clock() < pe.avoidUntil.Load() || !s.f.cfg.Alive(pe.name):
		case v.Ready(uint32(p), pe.name) && v.Owned(uint32(p), pe.name).Has(s.stripe):
			rank = 3
		default:
			rank = 2
		}
		if rank > best {
			best = rank
			at = pe
		}
	}
	return fromPeer, at, at != nil
}

func (w *workerState) close() {
	if w.local != nil {
		w.local.Close()
	}
}

// fetch returns the dumps of all partitions. If the source cannot supply a current dump of some, fetch closes
// those replicas at the source and fails.
func (rs *resync) fetch(ctx context.Context) (dump map[indexer.PartitionID]wire.Replica, err error) {
	var list []wire.Replica
	switch rs.from {
	case fromSelf:
		list, err = rs.dumpLocal(ctx)
	case fromPeer:
		ctx, stop := rs.whileAlive(ctx)
		defer stop()
		list, err = wire.Fetch(ctx, rs.memory.Fetching(rs.awaitSource(), rs.awaitMemory), rs.token, rs.f.cfg.DumpBytes)
		if err != nil {
			rs.at.avoidUntil.Store(rs.f.clock() + int64(rs.f.cfg.RetryMax))
		}
	case fromPending:
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	dump = map[indexer.PartitionID]wire.Replica{}
	for _, c := range list {
		if c.Open && int(c.Partition) < len(rs.s.position) && rs.parts.has(int(c.Partition)) && rs.current(&c) {
			dump[c.Partition] = c
		}
	}
	rs.s.mu.Lock()
	defer rs.s.mu.Unlock()
	gone := rs.parts.clone()
	for p := range dump {
		gone.del(int(p))
	}
	if !gone.empty() {
		rs.f.count.closedSources.Add(1)
		rs.s.close(rs.at, gone)
		return nil, fmt.Errorf("%w: %d partitions at %s", errSource, gone.count(), rs.at.name)
	}
	rs.complete = true
	return dump, nil
}

// alivePollInterval is how often a fetch checks that its source still appears alive.
const alivePollInterval = 50 * time.Millisecond

// whileAlive returns a context that is canceled when the source appears dead, so that another source is tried
// before the RPC times out. A source that already appeared dead was the last resort, and is awaited. The end of
// the fence's session also cancels it: a source that has restarted would wait for a fence that never arrives.
func (rs *resync) whileAlive(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	lastResort := !rs.f.cfg.Alive(rs.at.name)
	go func() {
		defer cancel()
		for !rs.fenced.broken.Load() && (lastResort || rs.f.cfg.Alive(rs.at.name)) && transport.Sleep(ctx, alivePollInterval) == nil {
		}
	}()
	return ctx, cancel
}

// current reports whether a dump contains every frame that was written to its partition before the fence.
// It may not if the peer learned of a newer epoch before this node did. The peer has then rejected frames,
// and its replica is consistent but old.
func (rs *resync) current(c *wire.Replica) bool {
	return rs.from != fromPeer || c.AssignmentEpoch == rs.s.epoch && c.Sequence == rs.positions[c.Partition]
}

func (rs *resync) sourceName() string {
	if rs.at == nil {
		return "none"
	}
	return rs.at.name
}

// abortErr returns the reason why the resync cannot continue, or nil. The caller holds the slot's lock.
func (rs *resync) abortErr() error {
	switch {
	case rs.s.gone || rs.s.retired || rs.canceled || rs.overflowed:
		return errCanceled
	case rs.sess != rs.target.cur.Load() || rs.sess.broken.Load():
		return errLost
	case rs.from == fromPending && (rs.s.pend.parts == nil || !rs.s.pend.parts.meets(rs.parts)):
		return errCanceled // the pending frames were dropped
	}
	return nil
}

func (rs *resync) check() error {
	rs.s.mu.Lock()
	defer rs.s.mu.Unlock()
	return rs.abortErr()
}

// close sends the remaining frames and the final messages, and opens the replicas. The caller holds
// the slot's lock.
func (rs *resync) close(more []bufferedFrame) error {
	s := rs.s
	send := func(payload []byte) bool {
		if !s.f.sendControl(rs.sess, payload) {
			return false
		}
		rs.target.count.resyncFrames.Add(1)
		rs.target.count.resyncBytes.Add(uint64(len(payload)))
		return true
	}
	for _, e := range more {
		if rs.parts.has(int(e.p)) && !send(e.payload) {
			return errLost
		}
	}
	var b indexer.FrameBuilder
	for _, p := range rs.list {
		// The final frame has no operations. Its sequence is the replica's applied position.
		b.Reset(s.header(p, s.position[p]))
		if !send(wire.AppendResync(nil, false, true, b.Frame())) {
			return errLost
		}
	}
	rs.open()
	return nil
}
