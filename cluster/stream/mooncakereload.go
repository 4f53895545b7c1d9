package stream

import (
	"context"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/indexer/ingest/pool"
)

// A master cannot replay events, but it can list its keys. A reload reads that list, and corrects the inventory and the
// index by it.
//
// A pool that can be reloaded is not cleared after a gap, a restart of the master or a failover. The list has only
// hashes, and nothing but the index knows the tokens of old blocks. The stream stays live during the reload, and
// responses are marked.
//
// This file decides when a reload is due, and mooncakestages.go carries it out.

const (
	// checkEvery is the interval at which the master is asked for its pool.State.
	checkEvery = 2 * time.Second
	// Without any sign of a loss, the list is still read after refreshEvery, and responses are not marked. A list that
	// takes long is read less often, so that it takes at most 1/refreshDuty of the time.
	refreshEvery = 5 * time.Minute
	refreshDuty  = 100
	// After evictions the list is read at once, but for at most 1/evictionDuty of the time. A full pool evicts all the
	// time, so those reloads do not mark responses either. The pool has the doubt pool_evictions instead.
	evictionDuty = 10
	// After maxReloadFailures consecutive failures, a loss clears the pool as if its master had no HTTP address, until
	// a further attempt succeeds.
	maxReloadFailures = 5
	// The delay between attempts doubles from minReloadDelay to maxReloadDelay.
	minReloadDelay = time.Second
	maxReloadDelay = 30 * time.Second
	// maxSurvey bounds each wait for the engines' dumps.
	maxSurvey = 10 * time.Second
)

// evictionStage says whether the claims may include blocks that the master has evicted without an event.
type evictionStage uint8

const (
	noEvictions      evictionStage = iota
	evictionsNoticed               // a list is due
	evictionsListed                // a list has been requested; the master's next state shows whether the evictions have stopped
)

// reload is the state of a pool's requests to its master. At most one request is open at a time. It runs in its own
// goroutine, and all fields belong to the loop.
type reload struct {
	pool *mooncakePool // constant
	sl   *slot         // that of pool
	masters
	evictions evictionStage

	due    bool        // events may have been missed since the latest list was requested
	stale  bool        // the claims may include blocks that left the pool meanwhile
	losses pool.Losses // since the latest complete list
	stage  reloadStage
	marked bool // the running reload repairs a loss, so responses are marked
	failed bool // the list is incomplete

	cancel     context.CancelFunc // of the open request; nil = none
	connects   uint64             // the source's count of connections at the latest tick
	began      time.Time          // when the current stage began
	requested  time.Time          // when the latest list was requested
	uncompared int                // see translate.Translator.Retain

	failures int // consecutive failed requests for the list
	err      error
	notUntil time.Time // the earliest next request for the list
	refresh  time.Time // when the list is read without a cause
	check    time.Time // when the state is next requested

	state    pool.State    // the latest that the master has reported
	listed   pool.State    // the master's state just before the latest list
	took     time.Duration // the duration of that list
	messages uint64        // the source's count of messages when state arrived
	// The batches from first to last have arrived without a gap. first is 0 once it has been compared with the list.
	first, last uint64
}

// noteBatch records the number of each batch, so that checkFirst can examine the first of a sequence.
func (r *reload) noteBatch(seq uint64) {
	if seq != r.last+1 {
		r.first = seq
	}
	r.last = seq
	r.checkFirst()
}

// checkFirst requests another reload if the master has published batches after the latest list, and before the first
// batch that has arrived. The stream cannot see that gap, because it has no earlier batch.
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

// request makes a reload due. A reload that is in progress continues first. Otherwise frequent gaps could keep every
// list from ending.
func (r *reload) request() {
	r.losses.Batches = true
	r.due = true
	r.pool.updateReloading()
}

// startOver abandons the running reload and requests another. It is for cases in which the open list may be outdated,
// as after a clear. r may be nil.
func (r *reload) startOver() {
	if r != nil {
		r.abandon()
		r.request()
	}
}

// keepBlocks requests a reload in place of a clear, and returns true. It returns false if the master does not respond,
// or the slot is not active. r may be nil.
func (r *reload) keepBlocks() bool {
	if !r.responds() || r.sl.Phase != ingest.SlotActive {
		return false
	}
	r.stale = true
	r.request()
	return true
}

// responds reports whether the master can be expected to list its keys. r may be nil.
func (r *reload) responds() bool { return r != nil && r.failures < maxReloadFailures }

// continueAdopted activates a pool's slot after its adoption in a failover. The master cannot replay a proof batch, so
// a reload corrects the adopted blocks instead.
func (p *mooncakePool) continueAdopted() {
	sl := p.sl
	last := sl.adoption.proof.Seq
	if sl.Inheriting() {
		last = max(last, uint64(indexer.LastBatch(sl.Tr.InheritedPosition())))
	}
	sl.Tr.Disinherit()
	sl.become(transfer.Proved)
	sl.SkipTo(last + 1)
	sl.Used = true
	p.reload.keepBlocks()
}

// abandon cancels the open request and the running reload. If that reload was to repair a loss, another one becomes
// due. An incomplete list must still be settled, because the inventory holds marks for it.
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

// marks reports whether responses must be marked, because the repair of a loss is due or running.
func (r *reload) marks() bool { return r.due && r.responds() || r.marked && r.stage != reloadIdle }

// awaitsList reports whether a reload is due, and no earlier one has reached its review.
func (r *reload) awaitsList() bool { return r.due && r.responds() && r.stage < reloadReviewing }

// pausesClaims reports whether no pooled block may be added to the index now. That is so while the translator is
// scanned, and before that scan in the repair of a loss.
func (r *reload) pausesClaims() bool {
	return r.stage == reloadRetaining || r.marked && r.stage != reloadIdle && r.stage < reloadRetaining
}

// tick sends the request that is due: a search for the leading master, the list of keys, or the master's state. The
// list is requested only once the subscription is in effect, or the events between the two would be missed.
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

// send runs request in a goroutine. The function that request returns then runs on the loop, unless the request has
// been abandoned.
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

// onState compares the master's state with the previous one, to find the losses that no later batch would reveal:
//
//   - A client has left or fallen silent, and its objects with it.
//   - The master has published batches that have not arrived, and the stream has been silent since.
//   - The master has evicted objects.
//
// received is the last batch that arrived before the request was sent.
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
	case state.Evicted != r.state.Evicted: // removal events cannot be told from evictions, so any change counts
		r.evictions = evictionsNoticed
		r.refresh = r.requested.Add(evictionDuty * r.took)
	case r.evictions == evictionsListed && r.failures == 0:
		r.evictions = noEvictions
	}
	r.state = state
	r.messages = s.n.Messages
}

// describe adds the reload's part to the status of the pool's rank. The slot numbers a pool's batches itself, so the
// positions are converted back to the master's numbers.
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
