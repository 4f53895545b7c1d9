package stream

import (
	"net/url"
	"time"

	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Inspector asks an engine's HTTP server for the facts that its events do not show. Inspect must return within a
// bounded time. An error means that a later attempt may succeed.
type Inspector interface {
	Inspect(server *url.URL, rank uint32) (EngineFacts, error)
}

// inspection is the state of a slot's requests for EngineFacts. It belongs to one connection of the event socket,
// because the next connection may reach a restarted engine.
type inspection struct {
	connection uint64   // the source's count of connections
	server     *url.URL // nil if the engine has no server to ask, or has responded
	imminent   bool     // the first request waits for the next tick
	busy       bool
	retryAt    time.Time
	delay      time.Duration
}

// tickInspection asks the engine's server once per connection, if the slot's doubts depend on the response. There are
// two such cases. If the registration has no model path, it did not come from the engine's own description, and may
// lack facts about the cache. If no batch has arrived, only the server can say that the cache is empty.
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

// inheritUnused is called after the handover of a stream that has had no batch. If the outgoing node reported no doubt
// about missed events, the engine's server must have told it that the cache is empty. That is still true, because the
// subscriptions of the two nodes have overlapped, so no batch can have gone unseen.
func (sl *slot) inheritUnused() {
	s := sl.src
	proved := sl.Reg.Reported&(catalog.DoubtJoining|catalog.DoubtEventsLost) == 0
	if proved && !sl.hasReplayEndpoint() && s.n.Disconnects == 0 {
		sl.followConnection()
		sl.Facts.Unused = true
	}
}

// onInspection stores the server's response, or schedules another attempt. A batch that has arrived on this connection
// overrides the statement that the engine is unused.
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
