package stream

import (
	"context"
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/indexer/ingest/pool"
)

// This file carries out a reload. mooncakereload.go decides when one is due.

// reloadStage is a step of a reload. They follow each other in this order.
type reloadStage uint8

const (
	reloadIdle      reloadStage = iota
	reloadListing               // the list is being requested or read
	reloadSettling              // the inventory drops what the list lacks
	reloadNaming                // samples of the engines' blocks decide which layout of keys is the model's
	reloadRetaining             // the translator drops what the inventory lacks
	reloadReviewing             // the translator gains the loadable blocks whose tokens healing already knows
	reloadSurveying             // the translator gains those whose tokens are found in the engines' slots
)

func (r *reload) enter(stage reloadStage) {
	r.stage = stage
	r.began = r.sl.src.loop.tl.Now()
}

// list begins a reload. It requests the master's state and keys, and then probes the objects that the list omits. The
// loop applies each piece of the list before the next is read, which bounds the memory.
func (r *reload) list(now time.Time) {
	sl := r.sl
	repairs := r.due
	r.marked = repairs && r.responds()
	r.due = false
	r.requested = now
	if r.evictions == evictionsNoticed {
		r.evictions = evictionsListed
	}
	r.enter(reloadListing)
	r.pool.inv.BeginListing()
	master := r.master()
	r.send(func(ctx context.Context) func() {
		state, err := master.State(ctx)
		if err == nil {
			err = master.List(ctx, func(lines []byte) {
				r.onLoop(ctx, func() {
					sl.N.Uncredited += uint64(r.pool.inv.List(lines, sl.src.loop.tl.Now()))
					r.pool.updateReloading()
					sl.src.markFlow() // the budget reads the inventory's size from the status
				})
			})
		}
		var probeErr error
		if err == nil {
			probeErr = r.probe(ctx, master, state)
		}
		return func() { r.onList(state, err, probeErr, repairs) }
	})
}

// probe asks the master's RPC port which of the known objects of other tenants still exist, because the list has only
// the default tenant. It runs in the request's goroutine, and gets each batch of keys from the inventory on the loop.
func (r *reload) probe(ctx context.Context, master pool.Master, state pool.State) error {
	type step struct {
		requests []*pool.KeyRequest
		last     bool
	}
	var asked []*pool.KeyRequest
	return master.Probe(ctx, state, func() []*pool.KeyRequest {
		for {
			steps := make(chan step, 1) // an abandoned request does not wait for the loop
			answered := asked
			r.onLoop(ctx, func() {
				inv := r.pool.inv
				requests := inv.NextRequests(answered)
				steps <- step{requests, !inv.Probing()}
			})
			if len(steps) == 0 {
				return nil
			}
			next := <-steps
			asked = next.requests
			if len(asked) > 0 || next.last {
				return asked
			}
		}
	})
}

// onList ends the stage Listing. After a success it schedules the next routine refresh, and after a failure the next
// attempt. repairs is true if the list was requested because of a loss.
func (r *reload) onList(state pool.State, err, probeErr error, repairs bool) {
	sl := r.sl
	s := sl.src
	now := s.loop.tl.Now()
	s.markDirty()
	s.n.Replays++
	r.err = err
	r.endListing(err == nil)
	if err == nil {
		r.losses.Evictions = r.evictions != noEvictions || state.Evicted != r.state.Evicted
		r.losses.Clients = r.losses.Clients || r.state.Segments != nil && state.ClientsChanged(r.state)
		r.pool.inv.EndListing(state, r.losses, probeErr)
		r.losses = pool.Losses{Batches: r.losses.Batches && r.due}
		r.failures = 0
		r.marked = repairs
		r.state = state
		r.listed = state
		r.checkFirst()
		r.took = now.Sub(r.requested)
		r.notUntil = now.Add(max(minReloadDelay, r.took))
		r.refresh = now.Add(max(refreshEvery, refreshDuty*r.took))
		r.pool.work()
		return
	}
	s.logWarning("reloading the pool's keys failed", "error", err)
	r.due = r.due || repairs
	delay := min(minReloadDelay<<min(r.failures, maxReloadFailures), maxReloadDelay)
	r.failures++
	if !r.responds() { // responses are no longer marked, and the master may still be building this list
		delay = max(delay, min(evictionDuty*now.Sub(r.requested), refreshEvery))
	}
	r.notUntil = now.Add(delay)
	if !r.responds() && r.stale {
		r.giveUp(fmt.Sprintf("events may be lost, and the pool's keys cannot be reloaded: %v", err))
	}
	r.pool.work()
}

// giveUp clears a pool whose blocks may be wrong, and that no list will correct.
func (r *reload) giveUp(why string) {
	r.stale = false
	r.sl.Missed = true
	r.sl.clear(ingest.CauseGap, why)
}

func (r *reload) endListing(complete bool) {
	r.failed = !complete
	r.enter(reloadSettling)
}

// work does one piece of the stages after the list, and reports whether the next can follow at once.
func (r *reload) work(now time.Time) (more bool) {
	sl := r.sl
	inv := r.pool.inv
	surveyed := func() bool { return !r.marked || !sl.heal.Surveying() || now.Sub(r.began) >= maxSurvey }
	switch r.stage {
	case reloadIdle, reloadListing:
		return false
	case reloadSettling:
		if !inv.Settle(8 * pieceSteps) {
			return true
		}
		if r.failed {
			r.enter(reloadIdle)
			return false
		}
		inv.Decide()
		if inv.AwaitsSamples() {
			sl.heal.BeginSurvey(now)
		}
		r.enter(reloadNaming)
	case reloadNaming:
		if inv.AwaitsSamples() && !surveyed() {
			return false
		}
		sl.BeginSynthetic()
		r.uncompared = sl.Tr.BeginRetain()
		sl.Flush()
		r.enter(reloadRetaining)
	case reloadRetaining:
		r.retain()
	case reloadReviewing:
		if inv.Reviewing() {
			return true
		}
		if r.marked {
			sl.heal.BeginSurvey(now)
		}
		r.enter(reloadSurveying)
	case reloadSurveying:
		if !r.due && !surveyed() {
			return false
		}
		r.enter(reloadIdle)
	}
	return true
}

// retain compares the next piece of the translator's blocks with the inventory, and drops those that are not loadable.
// The other blocks get their tiers from the review that follows.
func (r *reload) retain() {
	sl := r.sl
	inv := r.pool.inv
	sl.BeginSynthetic()
	left, _, out := sl.Tr.Retain(r.uncompared, pieceSteps, func(hash uint64, _ indexer.TierMask) indexer.TierMask { return inv.Tiers(hash) })
	sl.Flush()
	sl.N.Dropped += uint64(out.Dropped)
	r.uncompared = left
	if left == 0 {
		r.stale = r.stale && r.due
		sl.Degraded = ""
		inv.BeginReview()
		r.enter(reloadReviewing)
	}
}
