package stream

import (
	"errors"
	"strings"
	"syscall"
	"unsafe"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/cluster/stream/internal/diagnose"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/cpucache"
	"github.com/kvcluster/kvcluster/transport"
)

// subscriber handles the SUB socket of a source that dials its publisher.
type subscriber struct{ s *source }

func (c subscriber) OnMessage(frames [][]byte) {
	s := c.s
	if s.paused || s.sock == nil {
		return
	}
	_, batches, ok := s.split(frames)
	if !ok {
		return
	}
	if !s.connected {
		if !strings.HasPrefix(s.spec.Endpoint, "inproc:") {
			// The message is from a connection that is already closed. Drop it, and replay it after reconnecting.
			// Treating it as the next connection's first batch would credit an engine that may have restarted.
			return
		}
		c.OnConnect() // inproc sockets have no connection events
	}
	for i := 0; i < len(batches) && s.connected; i++ { // a batch may cause the subscription to be reopened
		s.streams[0].onLive(batches[i], nil)
	}
}

func (c subscriber) OnConnect() {
	s := c.s
	was := s.connected
	s.noteConnect(was || !s.paused)
	if s.connected && !was && s.hand.phase != transfer.Frozen {
		s.streams[0].onConnect()
	}
}

func (c subscriber) OnDisconnect() {
	was := c.s.connected
	c.s.noteDisconnect(false)
	if was {
		c.s.streams[0].stop()
	}
}

// noteConnect counts a new connection of the source's socket, and clears the record of its failures. connected says
// whether the source now has a publisher.
func (s *source) noteConnect(connected bool) {
	s.markDirty()
	s.n.Connects++
	for _, st := range s.streams {
		st.probeDelay = 0 // a batch may precede the new subscription
	}
	s.connected = connected
	s.outage = diagnose.Outage{}
	s.failure = diagnose.Failure{}
	s.lastConn = s.loop.tl.Now()
}

// noteDisconnect counts the end of a connection. connected says whether the source still has a publisher, as it may on
// a listening socket. If this node is overloaded, the status does not blame the engine at first.
func (s *source) noteDisconnect(connected bool) {
	s.markDirty()
	s.n.Disconnects++
	s.failure = diagnose.Failure{}
	if s.connected && s.loop.overloaded() {
		s.outage.Excuse(s.loop.tl.Now())
	}
	s.connected = connected
}

// OnConnectFailure implements transport.ConnHandler.
func (c subscriber) OnConnectFailure(err error) { c.s.noteFailure(err) }

func (s *source) noteFailure(err error) {
	if s.failure.Note(err, errorKind(err), s.loop.tl.Now()) {
		s.markDirty()
	}
}

// errorKind classifies why a socket cannot be opened or connected. It returns "" for any other error.
func errorKind(err error) string {
	switch {
	case errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE):
		return diagnose.OpenFiles
	case errors.Is(err, transport.ErrWrongPeer):
		return diagnose.WrongSocket
	case errors.Is(err, transport.ErrUnknownHost):
		return diagnose.UnknownHost
	}
	return ""
}

// OnOversize implements transport.ConnHandler.
func (c subscriber) OnOversize(_ [][]byte, limit int64) { c.s.streams[0].noteOversize(limit) }

// split counts a live message, and returns its batches. They are in a buffer of the loop, and are valid until its next
// message. ok is false if the message is malformed.
func (s *source) split(frames [][]byte) (topic []byte, batches []rawBatch, ok bool) {
	s.markFlow()
	s.lastMsg = s.loop.tl.Now()
	s.n.Messages++
	topic, batches, err := s.kind.Split(s.loop.batches[:0], frames)
	if err != nil {
		s.n.Malformed++
		s.fail("%v", err)
		return nil, nil, false
	}
	s.loop.batches = batches
	for i := range batches {
		s.n.Bytes += uint64(len(batches[i].Payload))
	}
	return topic, batches, true
}

// Prefetch implements transport.SubscribeHandler. With many sources, the state that a batch needs is rarely in the CPU
// cache. Before it delivers a message, the transport therefore calls Prefetch once for each of
// transport.PrefetchStages, and each stage follows one more level of pointers. Stage 0 loads the source, stage 1 its
// stream and slot, and the later stages the writer's and the translator's data. Those after stage 0 apply only to a
// source with one rank.
func (c subscriber) Prefetch(stage int) {
	s := c.s
	if stage == 0 {
		cpucache.PrefetchBytes(unsafe.Pointer(s), int(unsafe.Offsetof(s.n)+unsafe.Offsetof(s.n.Malformed)))
		return
	}
	sl := s.sole
	if sl == nil {
		return
	}
	switch stage {
	case 1:
		cpucache.Prefetch(s.streams[0])
		cpucache.PrefetchFront(s.spec.Ranks, 1)
		cpucache.PrefetchBytes(unsafe.Pointer(sl), int(unsafe.Offsetof(sl.report)+unsafe.Offsetof(sl.report.SlotWriter)))
		cpucache.PrefetchFront(s.slots, 1)
	case 2:
		sl.footprint.Prefetch()
		s.streams[0].seen.Prefetch()
		fallthrough
	default:
		if sl.Tr != nil {
			sl.Tr.Prefetch(stage - 2)
		}
	}
}

// noteFootprint records the cache lines that the writer will use for the next batch of a source with one rank.
func (s *source) noteFootprint() {
	if sl := s.sole; sl != nil && sl.Phase.Writes() {
		sl.footprint = s.loop.w.Footprint(s.group(), indexer.Slot(sl.Reg.Slot))
	}
}
