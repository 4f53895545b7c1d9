package stream

import (
	"context"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/indexer/ingest/pool"
)

// A pool whose master lists its keys keeps its claims across gaps, restarts of the master and failovers, because
// only they know the tokens of old blocks. The master's list of keys then corrects them, as a worker's dump does under
// Dynamo. The stream stays live meanwhile, and responses are marked. This file decides when a reload is due, and
// reloadstages.go carries it out.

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

// evictionStage says whether the claims may include blocks that the master has evicted without an event.
type evictionStage uint8

const (
	noEvictions      evictionStage = iota
	evictionsNoticed               // a list is due
	evictionsListed                // one has been requested since; the next state shows whether the evictions have stopped
)

// reload is the state of a pool's requests to its master.
type reload struct {
	pool *mooncakePool // constant
	sl   *slot         // that of pool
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
	r.pool.updateReloading()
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

// continueAdopted activates an adopted pool. Its list takes the place of a proof.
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
