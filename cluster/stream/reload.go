package stream

import (
	"context"
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/indexer/ingest/pool"
)

// A pool whose master lists its keys keeps its claims across gaps, restarts of the master and failovers, because
// only they know the tokens of old blocks. The master's list of keys then corrects them, as a worker's dump does under
// Dynamo. The stream stays live meanwhile, and responses are marked.

const (
	// checkEvery is the interval at which the master is asked for its pool.State.
	checkEvery = 2 * time.Second
	// The list is also read, unmarked, after refreshEvery. That takes at most 1/refreshDuty of the time.
	refreshEvery = 5 * time.Minute
	refreshDuty  = 100
	// After evictions it is read at once, for at most 1/evictionDuty of the time. A full pool evicts all
	// the time, so those reloads are not marked either: the pool is in doubt meanwhile.
	evictionDuty = 10
	// After maxReloadFailures the pool is treated as one without an address, until a further attempt succeeds.
	maxReloadFailures = 5
	// The delay between attempts doubles from minReloadDelay to maxReloadDelay.
	minReloadDelay = time.Second
	maxReloadDelay = 30 * time.Second
	// maxSurvey bounds each wait for the engines' dumps.
	maxSurvey = 10 * time.Second
)

// reloadStage is a step of a reload. They follow each other in this order.
type reloadStage uint8

const (
	reloadIdle      reloadStage = iota
	reloadListing               // the list is being requested or read
	reloadSettling              // the inventory drops what the list lacks
	reloadNaming                // the engines' dumps decide which layout is the model's
	reloadRetaining             // the translator drops what the inventory lacks
	reloadReviewing             // it gains what the inventory has and the directory knows
	reloadSurveying             // it gains what the engines hold
)

// evictionStage says whether the claims may include blocks that the master has evicted without an event.
type evictionStage uint8

const (
	noEvictions      evictionStage = iota
	evictionsNoticed               // a list is due
	evictionsListed                // one has been requested since; the next state shows whether the evictions have stopped
)

// reload is the state of a pool's requests to its master.
type reload struct {
	sl *slot
	masters
	evictions evictionStage

	due    bool        // events may have been missed since the latest list was requested
	stale  bool        // the claims may include blocks that left the pool meanwhile
	losses pool.Losses // since the latest complete list
	stage  reloadStage
	marked bool // the stages repair a loss, and are no routine refresh
	failed bool // the list is incomplete

	cancel     context.CancelFunc // of the open request; nil = none
	connects   uint64             // of the source, at the latest tick
	began      time.Time          // the stage
	requested  time.Time          // the latest list
	uncompared int                // see translate.Translator.Retain

	failures int // consecutive
	err      error
	notUntil time.Time // the earliest next request for the list
	refresh  time.Time // when the list is read without a cause
	check    time.Time // when the state is next requested

	state    pool.State    // the latest
	listed   pool.State    // the one before the latest list
	took     time.Duration // by that list
	messages uint64        // of the source when state arrived
	// The batches from first to last have arrived without a gap. first is 0 once it has been compared with the list.
	first, last uint64
}

// noteBatch looks for batches that were published after the list and before the first one that arrived. The stream
// cannot see that gap.
func (r *reload) noteBatch(seq uint64) {
	if seq != r.last+1 {
		r.first = seq
	}
	r.last = seq
	r.checkFirst()
}

func (r *reload) checkFirst() {
	if r.first == 0 || r.due || r.stage == reloadListing {
		return
	}
	if r.first > r.listed.Published+1 {
		r.sl.src.n.Gaps++
		r.keepBlocks()
	}
	r.first = 0
}

// request makes a reload due. One that is in progress continues, so that frequent gaps cannot keep every list from ending.
func (r *reload) request() {
	r.losses.Batches = true
	r.due = true
	r.sl.markPool()
}

// startOver replaces an open list, which may be older than a clear. r may be nil.
func (r *reload) startOver() {
	if r != nil {
		r.abandon()
		r.request()
	}
}

// keepBlocks requests a reload in place of a clear, unless the master does not respond. r may be nil.
func (r *reload) keepBlocks() bool {
	if !r.responds() || r.sl.Phase != ingest.SlotActive {
		return false
	}
	r.stale = true
	r.request()
	return true
}

func (r *reload) responds() bool { return r != nil && r.failures < maxReloadFailures }

// reloader returns the slot's reload, or nil.
func (sl *slot) reloader() *reload {
	if sl.pool == nil {
		return nil
	}
	return sl.pool.reload
}

// continuePool activates an adopted pool. Its list takes the place of a proof.
func (sl *slot) continuePool() {
	last := sl.adoption.proof.Seq
	if sl.Inheriting() {
		last = max(last, uint64(indexer.LastBatch(sl.Tr.InheritedPosition())))
	}
	sl.Tr.Disinherit()
	sl.become(transfer.Proved)
	sl.SkipTo(last + 1)
	sl.Used = true
	sl.pool.reload.keepBlocks()
}

// abandon ends the open request, and the stages.
func (r *reload) abandon() {
	if r.cancel != nil {
		r.cancel()
		r.cancel = nil
	}
	r.due = r.due || r.marked && r.stage != reloadIdle
	if r.stage == reloadListing || r.stage == reloadSettling {
		r.endListing(false)
	} else {
		r.stage = reloadIdle
	}
}

func (r *reload) marks() bool      { return r.due && r.responds() || r.marked && r.stage != reloadIdle }
func (r *reload) awaitsList() bool { return r.due && r.responds() && r.stage < reloadReviewing }

func (r *reload) pausesClaims() bool {
	return r.stage == reloadRetaining || r.marked && r.stage != reloadIdle && r.stage < reloadRetaining
}

func (r *reload) enter(stage reloadStage) {
	r.stage = stage
	r.began = r.sl.src.loop.tl.Now()
}

// tick sends the request that is due. The subscription must precede the list, or events between them would be missed.
func (r *reload) tick(now time.Time) {
	sl := r.sl
	s := sl.src
	if s.n.Connects != r.connects {
		r.connects = s.n.Connects
		r.last = 0
		r.startOver()
	}
	live := s.connected && sl.stream != nil && sl.stream.Phase.Current() && sl.Phase == ingest.SlotActive
	switch {
	case r.cancel != nil, r.stage != reloadIdle:
	case r.leaderInDoubt(now):
		r.seekLeader()
	case !live, now.Sub(s.lastConn) < subscribeSettle, now.Before(r.notUntil):
	case r.identity != mistaken && (r.due || !now.Before(r.refresh)):
		r.list(now)
	case !now.Before(r.check):
		r.check = now.Add(checkEvery)
		master := r.master()
		received := r.last
		r.send(func(ctx context.Context) func() {
			state, err := master.State(ctx)
			return func() { r.onState(state, err, received) }
		})
	}
}

// send runs a request in a goroutine, and the function that it returns on the loop, unless the request is abandoned.
func (r *reload) send(request func(context.Context) (done func())) {
	ctx, cancel := context.WithCancel(context.Background())
	r.cancel = cancel
	go func() {
		done := request(ctx)
		r.onLoop(ctx, func() {
			cancel()
			r.cancel = nil
			done()
		})
	}()
}

// onLoop runs f on the loop, and waits for it. It does neither once the request has been abandoned.
func (r *reload) onLoop(ctx context.Context, f func()) {
	ran := make(chan struct{})
	posted := r.sl.src.loop.tl.Post(func() {
		defer close(ran)
		if ctx.Err() == nil {
			f()
		}
	})
	if posted {
		select {
		case <-ran:
		case <-ctx.Done():
		}
	}
}

// onState looks for the losses that no later batch reveals: a client's objects, the last batches before a silence,
// and evictions. received is the last batch that preceded the request.
func (r *reload) onState(state pool.State, err error, received uint64) {
	s := r.sl.src
	r.err = err
	if err != nil {
		return
	}
	r.checkIdentity(state, received)
	expected := r.state.Published
	silent := s.n.Messages == r.messages && !s.loop.overloaded() && !r.sl.stream.flow.Waits()
	switch {
	case r.identity == mistaken:
	case state.ClientsChanged(r.state):
		s.lastNote = s.message("a client of the pool has left, fallen silent or recovered; the pool's keys are reloaded")
		r.losses.Clients = true
		missed := r.losses.Batches
		r.keepBlocks()
		r.losses.Batches = missed // the stream is complete
	case silent && expected > r.listed.Published && expected > r.sl.stream.Cursor.Seq:
		s.n.Gaps++
		s.lastNote = s.message("batch %d has not arrived; the pool's keys are reloaded", expected)
		r.keepBlocks()
	case state.Evicted != r.state.Evicted: // no event says whether it is an eviction, so removals explain none
		r.evictions = evictionsNoticed
		r.refresh = r.requested.Add(evictionDuty * r.took)
	case r.evictions == evictionsListed && r.failures == 0:
		r.evictions = noEvictions
	}
	r.state = state
	r.messages = s.n.Messages
}

// list requests the master's keys. Each piece is applied before the next is read.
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
	sl.pool.inv.BeginListing()
	master := r.master()
	r.send(func(ctx context.Context) func() {
		state, err := master.State(ctx)
		if err == nil {
			err = master.List(ctx, func(lines []byte) {
				r.onLoop(ctx, func() {
					sl.N.Uncredited += uint64(sl.pool.inv.List(lines, sl.src.loop.tl.Now()))
					sl.markPool()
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

// probe runs in the request's goroutine, and asks for the known objects that the list omits.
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
				inv := r.sl.pool.inv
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
		sl.pool.inv.EndListing(state, r.losses, probeErr)
		r.losses = pool.Losses{Batches: r.losses.Batches && r.due}
		r.failures = 0
		r.marked = repairs
		r.state = state
		r.listed = state
		r.checkFirst()
		r.took = now.Sub(r.requested)
		r.notUntil = now.Add(max(minReloadDelay, r.took))
		r.refresh = now.Add(max(refreshEvery, refreshDuty*r.took))
		sl.workOnPool()
		return
	}
	s.logWarning("reloading the pool's keys failed", "error", err)
	r.due = r.due || repairs
	delay := min(minReloadDelay<<min(r.failures, maxReloadFailures), maxReloadDelay)
	r.failures++
	if !r.responds() { // no mark waits for the next attempt, and the master may still be building this list
		delay = max(delay, min(evictionDuty*now.Sub(r.requested), refreshEvery))
	}
	r.notUntil = now.Add(delay)
	if !r.responds() && r.stale {
		r.giveUp(fmt.Sprintf("events may be lost, and the pool's keys cannot be reloaded: %v", err))
	}
	sl.workOnPool()
}

// giveUp clears a pool whose claims no list will correct.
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
	inv := sl.pool.inv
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

// retain drops the next claims whose blocks are not loadable. The others get their tiers from the review.
func (r *reload) retain() {
	sl := r.sl
	inv := sl.pool.inv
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

func (r *reload) describe(st *RankStatus) {
	st.HasSequence, st.Sequence = r.sl.Original(st.HasSequence, st.Sequence)
	st.HasAcknowledged, st.Acknowledged = r.sl.Original(st.HasAcknowledged && !r.sl.Reloading, st.Acknowledged)
	if r.marks() && st.State == Active {
		st.State = CatchingUp
	}
	if problem := r.addressProblem(); problem != "" {
		st.Warnings = append(st.Warnings, problem)
	}
	if r.current > 0 {
		st.Notes = append(st.Notes, "it follows the master at "+r.all[r.current].endpoint)
	}
}
