package ingest

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/sequence"
	"github.com/kvcluster/kvcluster/cluster/ingest/translate"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/engine"
)

// source is one publisher socket of one instance: its streams (one, or one for each
// rank where engines push) and the slots that they feed.
type source struct {
	dirty   bool  // something but the flow of batches has changed since the status was published
	flowed  bool  // batches have arrived since then
	dueTick int64 // see agenda; 0 = none

	loop     *loop
	spec     catalog.Source
	mooncake bool

	sock    transport.Socket // nil while closed, and where engines push
	bound   *bound           // where engines push
	streams []*stream
	ordered []*slot // the values of slots by rank; replaced, never changed
	sole    *slot   // the only entry of slots, if there is just one

	connected bool
	paused    bool
	lastMsg   time.Time
	lastConn  time.Time
	n         SourceCounters

	// An in-order batch uses none of the fields from here on, so Prefetch omits them.
	entry   *entry
	slots   map[uint32]*slot
	foreign []uint32        // ranks of the instance that another source feeds
	removed map[uint32]bool // ranks that were unregistered while the source stayed
	tenure  uint64
	orphans *translate.Room

	openErr  error // the socket cannot be opened; tried again at openAt
	openAt   time.Time
	openWait time.Duration

	topicLock  topicLock
	topicCheck topicCheck
	accounted  SourceCounters // the part of n that is in the totals
	lastError  remark
	lastNote   remark // an event that is no error
	hand       handover
	opened     time.Time
	changed    time.Time // the latest tick that found it dirty or flowed
	publishAt  time.Time
	warnAt     time.Time // next log line about this source
	suppressed int
}

func newSource(l *loop, e *entry, spec catalog.Source) *source {
	s := &source{
		loop: l, entry: e, spec: spec,
		removed: map[uint32]bool{}, slots: map[uint32]*slot{},
		opened: l.tl.Now(), openWait: l.cfg.RetryMin,
		orphans: translate.NewRoom(l.cfg.OrphanBytes, l.m.orphans),
	}
	s.markDirty()
	return s
}

// open subscribes. What fails is tried again by tick.
func (s *source) open() {
	var err error
	if catalog.Binds(s.spec.Endpoint) {
		s.bound, err = s.loop.bind(s)
	} else {
		if len(s.streams) == 0 {
			s.streams = []*stream{newStream(s, -1)}
		}
		s.sock, err = s.loop.tl.Subscribe(transport.SubscribeConfig{
			Endpoint: s.spec.Endpoint, Topic: s.spec.Topic,
			HighWater: s.loop.cfg.HighWater, MaxMessage: s.loop.cfg.MaxMessage,
		}, connecting{s})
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

// close ends the source. Slots that ended with it are cleared; the others are left as
// they are, for whoever writes them now. The manager sees to their reports.
func (s *source) close(ended func(catalog.Rank) bool) {
	delete(s.loop.watched, s)
	s.shut()
	for _, st := range s.streams {
		st.stop()
	}
	for _, sl := range s.sorted() {
		sl.leave(ended(sl.reg))
	}
	s.account()
}

// shut closes the socket.
func (s *source) shut() {
	if s.sock != nil {
		s.sock.Close()
		s.sock = nil
	}
	s.topicCheck.reset()
	if s.bound != nil {
		s.bound.leave(s)
		s.bound = nil
	}
	s.connected = false
}

// update applies a newer view of the source: ranks that came, went or got another life.
func (s *source) update(spec catalog.Source, foreign []uint32) {
	s.markDirty()
	s.spec, s.foreign = spec, foreign
	s.mooncake = len(spec.Ranks) > 0 && strings.EqualFold(spec.Ranks[0].EngineType, "mooncake")
	have := map[uint32]bool{}
	for _, r := range spec.Ranks {
		have[r.Rank] = true
		delete(s.removed, r.Rank)
		sl := s.slots[r.Rank]
		if sl == nil {
			sl = newSlot(s, r.Rank)
		}
		if sl.reg.Life != r.Life || sl.reg.Filling != r.Filling {
			s.loop.tl.Post(func() { sl.tickStanding(s.loop.tl.Now()) })
		}
		sl.follow(r)
		if r.Filling {
			s.loop.watch(s)
		}
	}
	for _, sl := range s.sorted() {
		switch {
		case have[sl.rank]:
		case sl.reg.Life == 0 && !slices.Contains(foreign, sl.rank): // asked for, not there yet
		default:
			s.removed[sl.rank] = !slices.Contains(foreign, sl.rank)
			sl.leave(true)
			sl.retire()
			s.account()
			s.setSlot(sl.rank, nil)
		}
	}
	s.goOn()
}

// goOn lets streams begin that waited for lives, and processes what is held.
func (s *source) goOn() {
	for _, st := range s.streams {
		if st.Phase == sequence.Waiting {
			st.join()
		}
		st.settle()
	}
}

// mayBeThere says whether an engine can be asked. Where engines push, the end of a connection
// says little: it is also reported of whoever only looks whether the port is open.
func (s *source) mayBeThere() bool { return s.connected || s.bound != nil }

// sorted returns the slots by rank. The caller may change the slots of the source meanwhile.
func (s *source) sorted() []*slot { return s.ordered }

// replayEndpoint returns where a stream can be asked for old batches. Where engines
// push, every rank is its own publisher, and a rank that nobody registered has none.
func (s *source) replayEndpoint(rank int64) string {
	if rank < 0 {
		return s.spec.ReplayEndpoint
	}
	for _, r := range s.spec.Ranks {
		if int64(r.Rank) == rank && !r.Discovered {
			return r.ReplayEndpoint
		}
	}
	return ""
}

// rankOf says which rank a batch belongs to: the one it names, else the only one
// that is registered. Mooncake's master writes 0 whatever it serves.
func (s *source) rankOf(b *engine.Batch) (uint32, bool) {
	if b.Rank >= 0 && !s.mooncake {
		return uint32(b.Rank), true
	}
	only, n := uint32(0), 0
	for _, r := range s.spec.Ranks {
		if !r.Discovered {
			only = r.Rank
			n++
		}
	}
	if n == 1 {
		return only, true
	}
	if b.Rank >= 0 {
		return uint32(b.Rank), true
	}
	return 0, false
}

// only returns the slot that the batches of a stream with a rank (-1 = it has none) are for, or
// nil if that depends on the batch.
func (s *source) only(rank int64) *slot {
	if rank >= 0 {
		return s.slots[uint32(rank)]
	}
	return s.sole
}

// setSlot adds the slot of a rank, or removes it if sl is nil.
func (s *source) setSlot(rank uint32, sl *slot) {
	if s.slots[rank] = sl; sl == nil {
		delete(s.slots, rank)
	}
	s.ordered = slices.SortedFunc(maps.Values(s.slots), func(a, b *slot) int { return cmp.Compare(a.rank, b.rank) })
	if s.sole = nil; len(s.slots) == 1 {
		s.sole = s.ordered[0]
	}
}

// slot returns the slot of a rank, or nil.
func (s *source) slot(rank uint32) *slot {
	if s.sole != nil && s.sole.rank == rank {
		return s.sole
	}
	return s.slots[rank]
}

// slotOf returns the slot of a rank, asking for one if the rank is new; nil means
// that its batches are dropped.
func (s *source) slotOf(rank uint32) *slot {
	if sl := s.slots[rank]; sl != nil {
		return sl
	}
	switch {
	case slices.Contains(s.foreign, rank):
		s.fail("rank %d is fed by another endpoint of instance %s", rank, s.spec.Instance)
		return nil
	case s.removed[rank]:
		return nil
	case len(s.slots) >= s.loop.cfg.MaxRanks:
		s.fail("rank %d refused: %d ranks already", rank, len(s.slots))
		return nil
	}
	sl := newSlot(s, rank)
	sl.proposeIncarnation()
	return sl
}

// connecting handles the SUB socket of a source that dials its publisher.
type connecting struct{ s *source }

func (c connecting) OnMessage(frames [][]byte) {
	s := c.s
	if s.paused || s.sock == nil {
		return
	}
	_, seq, payload, ok := s.parse(frames)
	if !ok {
		return
	}
	if !s.connected {
		if !strings.HasPrefix(s.spec.Endpoint, "inproc:") {
			// It comes over a connection that is lost already. What it says is asked for
			// when the next one stands; taken as the first of the next it would be
			// credited to an engine that may have restarted since.
			return
		}
		c.OnConnect() // there are no connection events
	}
	s.streams[0].onLive(seq, payload, nil)
}

func (c connecting) OnConnect() {
	s := c.s
	s.markDirty()
	s.n.Connects++
	s.lastConn = s.loop.tl.Now()
	if s.connected || s.paused {
		return
	}
	if s.connected = true; s.hand.phase != transfer.Frozen {
		s.streams[0].onConnect()
	}
}

func (c connecting) OnDisconnect() {
	s := c.s
	s.markDirty()
	s.n.Disconnects++
	if !s.connected {
		return
	}
	s.connected = false
	s.streams[0].stop()
}

// OnOversize implements transport.OversizeHandler.
func (c connecting) OnOversize(_ [][]byte, limit int64) { c.s.streams[0].noteOversize(limit) }

// parse takes a live message apart and counts it.
func (s *source) parse(frames [][]byte) (topic []byte, seq uint64, payload []byte, ok bool) {
	s.markFlow()
	s.lastMsg = s.loop.tl.Now()
	s.n.Messages++
	topic, seq, payload, err := engine.ParseLive(frames)
	if err != nil {
		s.n.Malformed++
		s.fail("%v", err)
		return nil, 0, nil, false
	}
	s.n.Bytes += uint64(len(payload))
	return topic, seq, payload, true
}

// fail records what is wrong, for people.
func (s *source) fail(format string, args ...any) {
	s.lastError = s.remark(format, args...)
}

// note logs what happened to the source, at most once in ten seconds.
func (s *source) note(msg string, args ...any) {
	now := s.loop.tl.Now()
	if now.Before(s.warnAt) {
		s.suppressed++
		return
	}
	s.warnAt = now.Add(10 * time.Second)
	args = append(args, "instance", s.spec.Instance, "source", s.spec.ID, "endpoint", s.spec.Endpoint)
	if s.suppressed > 0 {
		args = append(args, "suppressed", s.suppressed)
		s.suppressed = 0
	}
	s.loop.log.Warn(msg, args...)
}

// pause stops reading; resume begins again as after a lost connection.
func (s *source) pause() {
	s.paused = true
	s.markDirty()
	s.shut()
	for _, st := range s.streams {
		st.stop()
		st.updateStanding()
	}
}

func (s *source) resume() {
	s.paused, s.lastError = false, remark{}
	s.markDirty()
	for _, st := range s.streams {
		st.do(st.Become(sequence.Parted))
	}
	if s.sock == nil && s.bound == nil {
		s.open()
	}
	for _, st := range s.streams {
		st.settle()
	}
}

func (s *source) tick(now time.Time) {
	defer s.plan(now, s.dirty)
	if s.hand.phase == transfer.Frozen { // it writes nothing, but a lost connection must be marked
		s.streams[0].updateStanding()
		return
	}
	if s.dirty || s.flowed {
		s.changed = now
	}
	if s.openErr != nil && !s.paused && !now.Before(s.openAt) {
		s.open()
	}
	if s.flowed {
		s.noteFootprint()
	}
	s.tickTopic(now)
	for _, st := range s.streams {
		st.tick(now)
	}
	for _, sl := range s.ordered {
		sl.tick(now)
	}
	if (s.dirty || s.flowed) && !now.Before(s.publishAt) || now.Sub(s.publishAt) > 4*time.Second {
		s.publish(now)
	}
}
