package stream

import (
	"net/netip"
	"slices"

	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/transport"
)

// bound is a listening socket that engines push to. Several sources may share it. The topic selects
// among them, and senders.go says which peers count for each.
type bound struct {
	transport.NopHandler
	loop     *loop
	endpoint string           // key in loop.bound
	sock     transport.Socket // open while sources is not empty
	sources  []*source        // the socket is closed when the last one leaves

	peer  netip.AddrPort          // of the current message or connection event; zero = it has no address
	peers map[netip.AddrPort]bool // the open connections that have an address
	hosts map[netip.Addr]int      // the number of open connections, by host; never 0
}

// connCounts counts the connections and disconnections of a source's possible publishers.
type connCounts struct{ connects, disconnects uint64 }

// connCounts returns zero unless engines push to the source.
func (s *source) connCounts() connCounts {
	if s.bound == nil {
		return connCounts{}
	}
	return connCounts{connects: s.n.Connects, disconnects: s.n.Disconnects}
}

// replaced reports whether one pushing publisher has disconnected and one has connected since the given
// counts. Only a message shows whose connection it is, so the source's own publisher may have been replaced.
func (s *source) replaced(since connCounts) bool {
	now := s.connCounts()
	return now.connects > since.connects && now.disconnects > since.disconnects
}

// bind adds a source to the socket of its endpoint. The first source opens the socket.
func (l *loop) bind(s *source) error {
	b := l.bound[s.spec.Endpoint]
	if b == nil {
		b = &bound{loop: l, endpoint: s.spec.Endpoint, peers: map[netip.AddrPort]bool{}, hosts: map[netip.Addr]int{}}
		sock, err := l.tl.Subscribe(transport.SubscribeConfig{
			Endpoint:   s.spec.Endpoint,
			Bind:       true,
			OnPeer:     func(peer netip.AddrPort) { b.peer = peer },
			HighWater:  l.cfg.HighWater,
			MaxMessage: l.cfg.MaxMessage,
		}, b)
		if err != nil {
			return err
		}
		b.sock = sock
		l.bound[s.spec.Endpoint] = b
	}
	b.sources = append(b.sources, s)
	s.bound = b
	if s.hasPublisher() {
		s.noteConnect(true)
	}
	return nil
}

// leave removes a source from the socket. The last source closes the socket.
func (b *bound) leave(s *source) {
	b.sources = slices.DeleteFunc(b.sources, func(o *source) bool { return o == s })
	if len(b.sources) == 0 {
		b.sock.Close()
		delete(b.loop.bound, b.endpoint)
	}
}

// OnMessage routes a message to the source whose topic matches exactly, or else to the source without a
// topic. A prefix match would be wrong here: kv@pod-1 would receive the messages of kv@pod-10.
func (b *bound) OnMessage(frames [][]byte) {
	i := slices.IndexFunc(b.sources, func(s *source) bool { return len(frames) > 0 && s.spec.Topic == string(frames[0]) })
	if i < 0 {
		i = slices.IndexFunc(b.sources, func(s *source) bool { return s.spec.Topic == "" })
	}
	if i < 0 {
		for _, s := range b.sources {
			s.n.OtherTopic++
		}
		return
	}
	to := b.sources[i]
	if to.paused || !to.admitHost() {
		return
	}
	topic, batches, ok := to.split(frames)
	if ok && to.admitTopic(topic) {
		for _, in := range batches {
			to.pushed(in)
		}
	}
}

func (b *bound) OnConnect() {
	host := b.peer.Addr()
	b.hosts[host]++
	if b.peer.IsValid() {
		b.peers[b.peer] = true
	}
	for _, s := range b.sources {
		if s.mayBePublisher(host) {
			s.noteConnect(true)
		}
	}
}

func (b *bound) OnDisconnect() {
	host := b.peer.Addr()
	b.hosts[host]--
	if b.hosts[host] <= 0 {
		delete(b.hosts, host)
	}
	delete(b.peers, b.peer)
	for _, s := range b.sources {
		if s.mayBePublisher(host) {
			s.noteDisconnect(s.hasPublisher())
		}
	}
}

// OnConnectFailure implements transport.ConnHandler.
func (b *bound) OnConnectFailure(err error) {
	for _, s := range b.sources {
		s.noteFailure(err)
	}
}

// topicLock pins a pushing source without a registered topic to the first topic that it receives. Two topics
// mean two publishers, which must not feed one slot. The topic can change only after a disconnection.
type topicLock struct {
	topic       string
	held        bool   // topic is set
	disconnects uint64 // the source's count at the latest admitted message
}

// admitTopic reports whether the source accepts a pushed message with this topic. A change of the pinned
// topic counts as an engine restart.
func (s *source) admitTopic(topic []byte) bool {
	if s.spec.Topic != "" {
		return true
	}
	k := &s.topicLock
	switch {
	case !k.held || k.topic == string(topic):
	case s.n.Disconnects > k.disconnects && s.mayBePublisher(s.bound.peer.Addr()):
		for _, st := range s.streams {
			st.do(st.Clear(st.facts(), ingest.CauseRestart, 0, "another publisher took over the endpoint"))
		}
	default:
		s.n.OtherTopic++
		s.fail("topic %q is dropped: publisher %q holds this endpoint; register a topic for each instance", topic, k.topic)
		return false
	}
	if !k.held || k.topic != string(topic) {
		k.topic = string(topic)
		k.held = true
	}
	k.disconnects = s.n.Disconnects
	return true
}

// pushed handles one batch from a pushing engine. Each rank has its own stream, and only the payload
// names the rank, so the batch is decoded before its sequence is checked.
func (s *source) pushed(in rawBatch) {
	b, err := s.decode(in, s.sole)
	if err != nil {
		if len(s.streams) == 1 {
			if s.streams[0].admitSender() {
				s.streams[0].onLive(in, nil) // the only stream handles the decoding failure
			}
			return
		}
		s.n.Undecodable++ // the rank is unknown; its stream will detect a gap
		s.fail("batch %d: %v", in.Seq, err)
		return
	}
	rank, ok := s.rankOf(b)
	if !ok {
		s.n.NoRank++
		s.fail("batch %d names no rank, and %d are registered", in.Seq, len(s.spec.Ranks))
		return
	}
	var st *stream
	switch i := slices.IndexFunc(s.streams, func(st *stream) bool { return st.rank == int64(rank) }); {
	case i >= 0:
		st = s.streams[i]
	case len(s.streams) < s.loop.cfg.MaxRanks:
		st = s.addStream(int64(rank))
	default:
		s.n.NoRank++
		s.fail(tooManyRanks, rank, len(s.streams))
		return
	}
	if !st.admitSender() {
		return
	}
	if st.Phase == ingest.StreamIdle { // the stream is new, or was paused
		st.onConnect()
	}
	st.onLive(in, b)
}
