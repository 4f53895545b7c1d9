package stream

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/cluster/stream/internal/diagnose"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
)

// source is one publisher address of one worker, with its streams and the slots that they feed. A source that
// dials its engine has one stream. A source that engines push to has one stream per rank.
type source struct {
	dirty   bool  // state other than counters and positions has changed since the status was published
	flowed  bool  // counters or positions have changed since then
	dueTick int64 // see schedule; 0 = none

	loop     *loop          // constant
	kind     streamKind     // constant
	spec     catalog.Source // from the latest view
	mooncake bool           // the engine type is a Mooncake master

	sock    transport.Socket // the dialing socket; nil while closed, and if engines push
	bound   *bound           // the listening socket if engines push; nil while closed
	streams []*stream        // see stream.rank
	slots   []*slot          // sorted by rank; replaced on change, never modified
	sole    *slot            // the only entry of slots, if there is just one

	connected bool                    // at least one publisher is connected
	paused    bool                    // by an operator
	lastMsg   time.Time               // when the latest live message arrived
	lastConn  time.Time               // when the latest connection was established
	n         diagnose.SourceCounters // counters since the source was opened

	// An in-order batch uses none of the fields from here on, so Prefetch omits them.
	entry   *entry              // receives the published status
	foreign []uint32            // ranks of the worker that other sources feed
	removed map[uint32]bool     // ranks that were unregistered while the source remained; they are not rediscovered
	epoch   uint64              // assignment epoch; 0 while on standby
	orphans *translate.Headroom // enforces Config.OrphanBytes

	master   string        // for a pool, the event endpoint of the master to subscribe to; "" = the registered one
	openErr  error         // why the socket could not be opened; nil = no failure
	openAt   time.Time     // time of the next attempt to open it
	openWait time.Duration // backoff after the next failure

	hosts      *engineHosts            // empty unless engines push; replaced when the names change
	topicLock  topicLock               // only if engines push and no topic is registered
	topicCheck topicCheck              // only if the source dials and has a topic
	accounted  diagnose.SourceCounters // the part of n that is already in Manager.totals
	lastError  diagnose.Message        // see fail
	lastNote   diagnose.Message        // the latest event that needs no action
	outage     diagnose.Outage         // whether the engine is to blame for a missing connection
	failure    diagnose.Failure        // why the socket cannot connect, or cannot accept a publisher
	hand       handover                // the handover in progress, if any
	opened     time.Time               // when the source was created
	changed    time.Time               // the latest time at which dirty or flowed was found set
	publishAt  time.Time               // earliest time at which a tick publishes the status
	warnAt     time.Time               // earliest time of the next log line; see logWarning
	suppressed int                     // log lines dropped since the latest one
}

func newSource(l *loop, e *entry, spec catalog.Source) *source {
	s := &source{
		loop:     l,
		entry:    e,
		kind:     l.kindOf(spec),
		spec:     spec,
		removed:  map[uint32]bool{},
		hosts:    &engineHosts{},
		opened:   l.tl.Now(),
		openWait: l.cfg.RetryMin,
		orphans:  translate.NewHeadroom(l.cfg.OrphanBytes, l.m.orphans),
	}
	s.outage.Excuse(s.opened)
	s.markDirty()
	return s
}

// open subscribes to the endpoint. After a failure, tick retries with a backoff.
func (s *source) open() {
	var err error
	if s.bindsHere() {
		err = s.loop.bind(s)
	} else {
		if len(s.streams) == 0 {
			s.addStream(-1)
		}
		s.sock, err = s.loop.tl.Subscribe(transport.SubscribeConfig{
			Endpoint:   cmp.Or(s.master, s.spec.Endpoint),
			Topic:      s.spec.Topic,
			HighWater:  s.loop.cfg.HighWater,
			MaxMessage: s.loop.cfg.MaxMessage,
		}, subscriber{s})
	}
	if s.openErr != nil {
		s.lastError = diagnose.Message{} // it has ended, or is replaced below
		s.markDirty()
	}
	s.openErr = err
	if err != nil {
		s.fail("open %s: %v", s.spec.Endpoint, err)
		s.openAt = s.loop.tl.Now().Add(s.openWait)
		s.openWait = min(2*s.openWait, s.loop.cfg.RetryMax)
		return
	}
	s.openWait = s.loop.cfg.RetryMin
}

// close shuts the source down. It clears the slots for which ended returns true, and leaves the others to
// their next ingest node. The manager reports the purges (see retireLeft).
func (s *source) close(ended func(catalog.Rank) bool) {
	delete(s.loop.watched, s)
	s.hand.turn = noTurn
	s.closeSocket()
	for _, st := range s.streams {
		st.stop()
	}
	for _, sl := range s.slots {
		sl.leave(ended(sl.Reg))
	}
	s.account()
}

// closeSocket closes the source's subscription, or leaves its shared listening socket.
func (s *source) closeSocket() {
	if s.sock != nil {
		s.sock.Close()
		s.sock = nil
		s.streams[0].flow.OnDisconnect()
	}
	s.topicCheck.end("")
	if s.bound != nil {
		s.bound.leave(s)
		s.bound = nil
	}
	s.failure = diagnose.Failure{}
	s.connected = false
}

// update applies a newer view of the source, in which ranks may be added, removed or have a new incarnation.
func (s *source) update(spec catalog.Source, foreign []uint32) {
	s.markDirty()
	s.spec = spec
	s.foreign = foreign
	s.mooncake = len(spec.Ranks) > 0 && spec.Ranks[0].IsPool()
	if s.bindsHere() {
		s.followHostNames()
	}
	have := map[uint32]bool{}
	for _, r := range spec.Ranks {
		have[r.Rank] = true
		delete(s.removed, r.Rank)
		sl := s.slot(r.Rank)
		if sl == nil {
			sl = newSlot(s, r.Rank)
		}
		if sl.Reg.Incarnation != r.Incarnation || sl.Reg.CatchingUp != r.CatchingUp {
			sl.postCondition()
		}
		sl.follow(r)
		if r.CatchingUp {
			s.loop.watch(s)
		}
	}
	for _, sl := range s.slots {
		switch {
		case have[sl.rank]:
		case sl.Reg.Incarnation == 0 && !slices.Contains(foreign, sl.rank): // discovered, and still waiting for its slot
		default:
			s.removed[sl.rank] = !slices.Contains(foreign, sl.rank)
			sl.leave(true)
			sl.retire()
			s.account()
			s.setSlots(slices.DeleteFunc(slices.Clone(s.slots), func(o *slot) bool { return o == sl }))
		}
	}
	s.resumeStreams()
}

// resumeStreams starts the streams that no longer need to wait, and processes their buffered batches.
func (s *source) resumeStreams() {
	for _, st := range s.streams {
		if st.Phase == ingest.StreamWaiting {
			st.join()
		}
		st.settle()
	}
}

// engineMayBeUp reports whether a replay request is worth sending. On a listening socket a disconnection
// proves nothing, because a port check causes one too.
func (s *source) engineMayBeUp() bool { return s.connected || s.bound != nil }

// replayEndpoint returns the replay endpoint of the stream with the given rank, or "". If engines push, each
// rank is a separate publisher, and an unregistered rank has no endpoint.
func (s *source) replayEndpoint(rank int64) string {
	if !s.bindsHere() {
		return s.spec.ReplayEndpoint
	}
	for _, r := range s.spec.Ranks {
		if int64(r.Rank) == rank && !r.Discovered {
			return r.ReplayEndpoint
		}
	}
	return ""
}

// rankOf returns the rank that a batch names, or else the only registered rank. A Mooncake master always names
// rank 0, so for it the only registered rank takes precedence.
func (s *source) rankOf(b *event.Batch) (uint32, bool) {
	if b.Rank >= 0 && !s.mooncake {
		return uint32(b.Rank), true
	}
	only := uint32(0)
	n := 0
	for _, r := range s.spec.Ranks {
		if !r.Discovered {
			only = r.Rank
			n++
		}
	}
	if n == 1 {
		return only, true
	}
	return uint32(b.Rank), b.Rank >= 0
}

// setSlots is the only function that changes the source's slots. It links them with the streams that feed them.
func (s *source) setSlots(slots []*slot) {
	s.slots = slots
	s.sole = nil
	if len(slots) == 1 {
		s.sole = slots[0]
	}
	for _, st := range s.streams {
		st.slots = slots // shared, so that Prefetch loads both
		if st.rank >= 0 {
			st.slots = nil
			if i, ok := s.position(uint32(st.rank)); ok {
				st.slots = slots[i : i+1]
			}
		}
		for _, sl := range st.slots {
			sl.stream = st
			sl.Stream = &st.Sequencer
			sl.Seen = &st.seen
		}
	}
}

// slot returns the slot of a rank, or nil.
func (s *source) slot(rank uint32) *slot {
	if s.sole != nil && s.sole.rank == rank {
		return s.sole
	}
	if i, ok := s.position(rank); ok {
		return s.slots[i]
	}
	return nil
}

// position returns the index that a rank has, or would have, in s.slots, and whether it is there.
func (s *source) position(rank uint32) (int, bool) {
	return slices.BinarySearchFunc(s.slots, rank, func(sl *slot, rank uint32) int { return cmp.Compare(sl.rank, rank) })
}

// tooManyRanks is the error for a rank beyond Config.MaxRanks.
const tooManyRanks = "rank %d refused: %d ranks already, which is the limit of one endpoint and topic; give further ranks another"

// discover proposes a slot for a new rank. It returns nil if the rank's batches must be dropped.
func (s *source) discover(rank uint32) *slot {
	switch {
	case slices.Contains(s.foreign, rank):
		s.fail("rank %d is fed by another endpoint of instance %s", rank, s.spec.Worker)
		return nil
	case s.removed[rank]:
		return nil
	case len(s.slots) >= s.loop.cfg.MaxRanks:
		s.fail(tooManyRanks, rank, len(s.slots))
		return nil
	}
	sl := newSlot(s, rank)
	sl.proposeIncarnation()
	return sl
}

// fail records an error for the source's status.
func (s *source) fail(format string, args ...any) {
	s.lastError = s.message(format, args...)
}

// message formats an error or a note with the current time, and marks the published status as outdated.
func (s *source) message(format string, args ...any) diagnose.Message {
	s.markDirty()
	return diagnose.Message{Text: fmt.Sprintf(format, args...), At: s.loop.tl.Now()}
}

// logWarning logs a warning about the source, at most once in ten seconds.
func (s *source) logWarning(msg string, args ...any) {
	now := s.loop.tl.Now()
	if now.Before(s.warnAt) {
		s.suppressed++
		return
	}
	s.warnAt = now.Add(10 * time.Second)
	args = append(args, "instance", s.spec.Worker, "source", s.spec.ID, "endpoint", s.spec.Endpoint)
	if s.suppressed > 0 {
		args = append(args, "suppressed", s.suppressed)
		s.suppressed = 0
	}
	s.loop.log.Warn(msg, args...)
}

// pause closes the socket until resume, which continues as after a lost connection.
func (s *source) pause() {
	s.paused = true
	s.markDirty()
	s.closeSocket()
	for _, st := range s.streams {
		st.stop()
		st.updateCondition()
	}
}

// resume reopens a source that is paused or has failed. It also ends a conflict between two publishers.
func (s *source) resume() {
	s.paused = false
	s.lastError = diagnose.Message{}
	s.markDirty()
	for _, st := range s.streams {
		st.do(st.Become(ingest.EventParted))
	}
	if s.sock == nil && s.bound == nil {
		s.open()
	}
	for _, st := range s.streams {
		st.settle()
	}
}

// tick drives the timeouts of the source, its streams and its slots, and schedules the next visit.
func (s *source) tick(now time.Time) {
	defer s.plan(now)
	if s.hand.phase == transfer.Frozen { // a frozen source writes nothing, but must still report a lost connection
		s.streams[0].updateCondition()
		return
	}
	if s.dirty || s.flowed {
		s.changed = now
	}
	if s.openErr != nil && !s.paused && !now.Before(s.openAt) {
		s.open()
	}
	if !s.connected && s.outage.Tick(now, s.loop.overloaded()) {
		s.markDirty()
	}
	if s.flowed {
		s.noteFootprint()
		if s.sock != nil {
			s.streams[0].flow.SampleUntimed(now)
		}
	}
	s.tickTopic(now)
	for _, st := range s.streams {
		st.tick(now)
	}
	for _, sl := range s.slots {
		sl.tick(now)
	}
	changeDue := (s.dirty || s.flowed) && !now.Before(s.publishAt)
	if changeDue || now.Sub(s.publishAt) > 4*time.Second {
		s.publish(now)
	}
}

// bindsHere reports whether this node listens and engines push to it. Having no connection is then normal.
func (s *source) bindsHere() bool { return catalog.Binds(s.spec.Endpoint) }

func (s *source) group() indexer.GroupID { return indexer.GroupID(s.spec.Group.ID) }
