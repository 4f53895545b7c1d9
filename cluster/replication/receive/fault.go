package receive

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
)

const (
	// minRetryDelay and maxRetryDelay bound the exponential backoff between attempts to report a fault.
	minRetryDelay = 100 * time.Millisecond
	maxRetryDelay = 5 * time.Second
)

// faults queues the closed replicas that have yet to be reported to their ingest nodes. Each peer with
// pending faults has one goroutine (reportFaults).
type faults struct {
	// mu guards the fields in it.
	mu struct {
		sync.Mutex
		pending   map[string][]fault // by peer; the key exists from the first fault until the goroutine exits
		unstarted []string           // peers whose goroutine Run has not started yet
	}
}

// fault identifies a replica that needs a resync, and its last carrier.
type fault struct {
	indexer.Header
	carrier *carrier // nil = this node
}

// OnFault is the index's fault handler. It closes the replica whose frame the index rejected, and does not
// block.
func (o *Owner) OnFault(h indexer.Header, err error) {
	if sl, r := o.table.find(h.Group, h.Partition, h.Slot); r != nil {
		o.fault(sl, r, h, err)
	}
}

// fault closes a replica whose frame was rejected, and queues a report to its ingest node.
func (o *Owner) fault(sl *slot, r *record, h indexer.Header, err error) {
	o.count.faults.Add(1)
	for {
		s := r.state.Load()
		if phase(s) == closed {
			return
		}
		if !r.state.CompareAndSwap(sl, s, written) {
			continue
		}
		var c *carrier
		if id := carrierOf(s); id != localCarrier {
			if c = o.carrier(id); c == nil || c.superseded.Load() {
				return // the peer's next session resyncs the replica
			}
		}
		o.report(h, c, err.Error())
		return
	}
}

// report logs why a replica was closed and requests its resync.
func (o *Owner) report(h indexer.Header, c *carrier, why string) {
	o.log.Error("replica is out of sync; requesting a resync", "slot", wire.IncarnationOf(h).String(), "partition", h.Partition, "batch", indexer.LastBatch(h.Sequence), "from", o.peerName(c), "why", why)
	o.requestResync(h, c)
}

// peerName returns the name of a carrier's node. A nil carrier stands for this node.
func (o *Owner) peerName(c *carrier) string {
	if c == nil {
		return o.cfg.Name
	}
	return c.session.Peer
}

// requestResync queues a request that the replica's carrier resync it.
func (o *Owner) requestResync(h indexer.Header, c *carrier) {
	peer := o.peerName(c)
	o.faults.mu.Lock()
	waiting, running := o.faults.mu.pending[peer]
	o.faults.mu.pending[peer] = append(waiting, fault{h, c})
	if !running {
		o.faults.mu.unstarted = append(o.faults.mu.unstarted, peer)
	}
	o.faults.mu.Unlock()
	o.signal()
}

// takeUnstarted removes and returns the peers for which Run must start a goroutine.
func (f *faults) takeUnstarted() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	unstarted := f.mu.unstarted
	f.mu.unstarted = nil
	return unstarted
}

// take removes and returns a peer's pending faults. If there are none, it unregisters the peer's goroutine,
// which must then exit.
func (f *faults) take(peer string) []fault {
	f.mu.Lock()
	defer f.mu.Unlock()
	out := f.mu.pending[peer]
	if len(out) == 0 {
		delete(f.mu.pending, peer)
		return nil
	}
	f.mu.pending[peer] = nil
	return out
}

// reportFaults calls Config.Broken for each of a peer's faults, and retries with backoff. It returns when
// every fault is delivered or obsolete, or ctx is done.
func (o *Owner) reportFaults(ctx context.Context, peer string) {
	wait := minRetryDelay
	for {
		todo := o.faults.take(peer)
		if todo == nil || ctx.Err() != nil {
			return
		}
		failed := slices.DeleteFunc(todo, func(f fault) bool {
			h := f.Header
			if !o.stillBroken(h) || f.carrier != nil && f.carrier.superseded.Load() {
				return true
			}
			err := o.cfg.Broken(ctx, peer, h)
			if err != nil && ctx.Err() == nil {
				o.log.Warn("cannot request a resync from the ingest node", "peer", peer, "slot", wire.IncarnationOf(h).String(), "partition", h.Partition, "error", err)
			}
			return err == nil
		})
		if len(failed) == 0 {
			wait = minRetryDelay
			continue
		}
		o.faults.mu.Lock()
		o.faults.mu.pending[peer] = append(failed, o.faults.mu.pending[peer]...)
		o.faults.mu.Unlock()
		timer := time.NewTimer(wait)
		select {
		case <-ctx.Done():
		case <-timer.C:
		}
		timer.Stop()
		wait = min(2*wait, maxRetryDelay)
	}
}

// stillBroken reports whether a replica is still closed, in the incarnation and epoch of its fault.
// Otherwise the report is obsolete.
func (o *Owner) stillBroken(h indexer.Header) bool {
	sl, r := o.table.find(h.Group, h.Partition, h.Slot)
	return r != nil && sl.incarnation.Load() == h.Incarnation && sl.epoch.Load() == h.AssignmentEpoch && phase(r.state.Load()) == closed
}
