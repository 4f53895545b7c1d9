package stream

import (
	"net/url"
	"time"

	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Inspector asks engines for their facts, within a bounded time. An error means that a later attempt may succeed.
type Inspector interface {
	Inspect(server *url.URL, rank uint32) (EngineFacts, error)
}

// inspection is the state of a slot's requests for EngineFacts. It belongs to one connection, because the next may
// reach another run of the engine.
type inspection struct {
	connection uint64   // the source's count of connections
	server     *url.URL // nil = it is not to be asked, or has responded
	imminent   bool     // the first request waits for the next tick
	busy       bool
	retryAt    time.Time
	delay      time.Duration
}

// tickInspection asks the engine once per connection, if the slot's doubts depend on its facts. A registration with a
// model path came from the engine's own description, which has all but Unused.
func (sl *slot) tickInspection(now time.Time) {
	s := sl.src
	l := s.loop
	in := &sl.inspection
	sl.followConnection()
	wanted := in.server != nil && s.connected && (sl.Reg.ModelPath == "" || sl.report.Unheard(sl.hasReplayEndpoint()))
	early := now.Before(in.retryAt)
	in.imminent = wanted && early && in.delay == 0
	if !wanted || early || in.busy {
		return
	}
	in.busy = true
	asked := *in
	rank := sl.rank
	go func() {
		facts, err := l.cfg.Inspector.Inspect(asked.server, rank)
		l.tl.Post(func() {
			if in.connection == asked.connection {
				sl.onInspection(facts, err)
			}
		})
	}()
}

// followConnection forgets the facts of an earlier connection.
func (sl *slot) followConnection() {
	s := sl.src
	if sl.inspection.connection == s.n.Connects {
		return
	}
	server := s.loop.engineServer(sl.Reg.ServingURL, s.spec.Endpoint)
	// The subscription must be in effect first, or a prompt could fall between the response and the first batch.
	sl.inspection = inspection{connection: s.n.Connects, server: server, retryAt: s.lastConn.Add(s.loop.cfg.Tick)}
	sl.Facts = ingest.EngineFacts{}
}

// inheritUnused follows the handover of a stream without batches. Only the engine's response can have ended the
// predecessor's doubt, and it still holds because the two subscriptions have overlapped.
func (sl *slot) inheritUnused() {
	s := sl.src
	proved := sl.Reg.Reported&(catalog.DoubtJoining|catalog.DoubtEventsLost) == 0
	if proved && !sl.hasReplayEndpoint() && s.n.Disconnects == 0 {
		sl.followConnection()
		sl.Facts.Unused = true
	}
}

func (sl *slot) onInspection(facts EngineFacts, err error) {
	s := sl.src
	l := s.loop
	in := &sl.inspection
	in.busy = false
	if err != nil { // engines publish before they serve HTTP
		in.delay = min(max(2*in.delay, l.cfg.RetryMin), l.cfg.RetryMax)
		in.retryAt = l.tl.Now().Add(in.delay)
		return
	}
	in.server = nil
	facts.Unused = facts.Unused && sl.report.LastBatch.Before(s.lastConn)
	sl.Facts = facts
	s.markDirty()
}

// engineServer returns the HTTP server to ask about an engine, or nil. A server on another host than the engine's event
// endpoint is not asked, because it may be a gateway that responds for other engines too.
func (l *loop) engineServer(servingURL, endpoint string) *url.URL {
	if servingURL == "" || l.cfg.Inspector == nil {
		return nil
	}
	server, err := url.Parse(servingURL)
	if err != nil {
		return nil
	}
	publisher, err := url.Parse(endpoint)
	if err != nil || publisher.Hostname() != server.Hostname() {
		return nil
	}
	return server
}
