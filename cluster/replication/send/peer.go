package send

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/internal/watch"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport/link"
)

// peer is a node that receives frames. The record of a removed member stays, because slots and tables refer to its
// index, and totals include its counters. Only peers.all omits it.
type peer struct {
	name  string                  // immutable
	index int                     // immutable and never reused; indexes slot.replicas; 0 = this node
	cur   atomic.Pointer[session] // current session, nil = none; stored under peers.mu
	count peerCount
	// activeResyncs counts the resyncs to this peer that workers are running. avoidUntil is the Fanout.clock
	// time until which other sources are preferred, after a failed fetch from this peer.
	activeResyncs, avoidUntil atomic.Int64
}

// peerCount holds the counters of PeerStats.
type peerCount struct {
	sent                      sendCount     // live frames, if the peer's index is at least maxPeers
	control                   atomic.Uint64 // bytes of control messages
	resyncFrames, resyncBytes atomic.Uint64 // resync traffic sent
	resyncs, failed           atomic.Uint64 // completed and failed resyncs to this peer
	sendErrors, session       atomic.Uint64 // failed sends of live frames; sessions started
}

// sendCount counts the live frames sent to a peer. PeerStats describes the fields.
type sendCount struct{ frames, blocks, known, bytes atomic.Uint64 }

// self reports whether the peer is this node.
func (p *peer) self() bool { return p.index == 0 }

// up reports whether the peer can be sent to.
func (p *peer) up() bool {
	s := p.cur.Load()
	return s != nil && !s.broken.Load()
}

// session is the state of one outgoing link session. A replica that is open at a peer is open only within
// one session. This node has a placeholder session that never ends.
type session struct {
	id    link.Session  // immutable
	peer  *peer         // immutable
	last  atomic.Uint64 // number of the latest message sent
	acked atomic.Uint64 // number of the latest message that the peer has applied
	// broken is set when a send has failed or the session has ended. The peer may have missed a message, so
	// its acknowledgements no longer prove that it is in sync. It is never reset.
	broken atomic.Bool
	// lapsed is true while the peer is certain not to serve reads from this session's data.
	lapsed  atomic.Bool
	changed watch.Watch // notified when acked or broken changes
	// resyncs limits the unacknowledged messages of all resyncs. No other lock is taken under its mutex.
	resyncs struct {
		sync.Mutex
		admission.Window
	}
	packing
}

// sent raises last to n. Several writers may call it concurrently.
func (s *session) sent(n uint64) {
	for {
		old := s.last.Load()
		if old >= n || s.last.CompareAndSwap(old, n) {
			return
		}
	}
}

// peers is the registry of peers and their sessions. Its slices are replaced under mu and read without it.
type peers struct {
	byIndex atomic.Pointer[[]*peer] // indexed by peer.index
	present atomic.Pointer[[]*peer] // see all
	// counted lists the sessions that acknowledgements may have to wait for: current sessions, and ended ones
	// that have not lapsed, whose receivers may still serve reads.
	counted atomic.Pointer[[]*session]
	mu      struct {
		sync.Mutex
		byName map[string]*peer
		view   *state.View // the latest one in which the members or owners have changed; nil = none
	}
}

func (ps *peers) init(self string) {
	ps.mu.byName = map[string]*peer{}
	ps.byIndex.Store(&[]*peer{})
	ps.counted.Store(&[]*session{})
	ps.get(self)
}

// get returns the named peer, creating it if necessary.
func (ps *peers) get(name string) *peer {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.getLocked(name)
}

func (ps *peers) getLocked(name string) *peer {
	p := ps.mu.byName[name]
	if p == nil {
		all := *ps.byIndex.Load()
		p = &peer{name: name, index: len(all)}
		if p.self() {
			p.cur.Store(&session{peer: p})
		}
		all = append(slices.Clip(all), p)
		ps.mu.byName[name] = p
		ps.byIndex.Store(&all)
		ps.updatePresentLocked()
	}
	return p
}

// all returns the peers that can have open replicas or should have some, ordered by index: this node, the members,
// and former members whose sessions still count.
func (ps *peers) all() []*peer { return *ps.present.Load() }

// everSeen returns all peers, including removed members, ordered by index.
func (ps *peers) everSeen() []*peer { return *ps.byIndex.Load() }

func (ps *peers) self() *peer { return ps.everSeen()[0] }

// follow applies a view in which the members may have changed.
func (ps *peers) follow(v *state.View) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.mu.view = v
	ps.updatePresentLocked()
}

// updatePresentLocked recomputes the result of all.
func (ps *peers) updatePresentLocked() {
	hasSession := map[*peer]bool{}
	for _, s := range *ps.counted.Load() {
		hasSession[s.peer] = true
	}
	present := slices.DeleteFunc(slices.Clone(ps.everSeen()), func(p *peer) bool {
		if p.self() || hasSession[p] || ps.mu.view == nil {
			return false
		}
		_, isMember := ps.mu.view.Member(p.name)
		return !isMember
	})
	ps.present.Store(&present)
}

func (ps *peers) findLocked(id link.Session) *session {
	for _, s := range *ps.counted.Load() {
		if s.id == id {
			return s
		}
	}
	return nil
}

func (ps *peers) forgetLocked(s *session) {
	rest := slices.DeleteFunc(slices.Clone(*ps.counted.Load()), func(o *session) bool { return o == s })
	ps.counted.Store(&rest)
	ps.updatePresentLocked()
}

// OnPeer implements link.Handler. It records that an outgoing session has started or ended.
func (f *Fanout) OnPeer(id link.Session, up bool) {
	ps := &f.peers
	ps.mu.Lock()
	p := ps.getLocked(id.Peer)
	if up {
		s := &session{id: id, peer: p}
		s.packer = wire.NewPacker(windowBytes / f.otherMembers())
		all := append(slices.Clip(*ps.counted.Load()), s)
		ps.counted.Store(&all)
		ps.updatePresentLocked() // before a writer can open replicas in the session
		p.cur.Store(s)
		p.count.session.Add(1)
	} else if s := ps.findLocked(id); s != nil {
		// Set broken before clearing cur: a writer that finds no session must find a broken one in counted.
		s.broken.Store(true)
		p.cur.CompareAndSwap(s, nil)
		if s.lapsed.Load() {
			ps.forgetLocked(s)
		}
		s.changed.Notify()
	}
	ps.mu.Unlock()
	f.wakeUp()
}

// otherMembers counts the peers that share the packing windows, and is at least 1. Removed members get no part.
func (f *Fanout) otherMembers() int {
	if v := f.table.Load().view; v != nil {
		return max(1, len(v.Members)-1)
	}
	return max(1, len(f.peers.all())-1)
}

// OnAck implements link.Handler. It records that the peer has applied all messages up to n.
func (f *Fanout) OnAck(id link.Session, n uint64) {
	ps := &f.peers
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if p := ps.mu.byName[id.Peer]; p != nil {
		if s := p.cur.Load(); s != nil && s.id == id {
			s.acked.Store(n)
			f.windowOpen(s, 0)
			s.changed.Notify()
			if f.reporting.Load() {
				f.wakeUp()
			}
		}
	}
}

// OnLapse implements link.Handler. If lapsed is true, the peer no longer serves reads from the session's data,
// so acknowledgements need not wait for it. If it is false, the peer is about to serve them again.
func (f *Fanout) OnLapse(id link.Session, lapsed bool) {
	ps := &f.peers
	ps.mu.Lock()
	defer ps.mu.Unlock()
	s := ps.findLocked(id)
	if s == nil {
		return
	}
	s.lapsed.Store(lapsed)
	if lapsed && s.peer.cur.Load() != s {
		ps.forgetLocked(s)
	}
}

const (
	// windowBytes is the approximate memory budget for the packing windows of all outgoing sessions. A new
	// session gets this amount divided by the current number of other members. Incoming sessions use as much again.
	windowBytes = 4 << 20
	// keepBytes is the largest packing buffer that a writer retains. It fits a prompt of 16,000 new blocks.
	keepBytes = 256 << 10
)

// packing compresses the live frames of one session by omitting what the receiver has from earlier frames.
// Frames must therefore be packed in the order in which the link numbers them.
type packing struct {
	mu     sync.Mutex // guards packer; held from packing a frame until the link has numbered it
	packer *wire.Packer
}

// sendFrame packs and sends a live frame. It returns the message number, the payload size in bytes, and the
// number of blocks that were sent as references because the receiver already had their hashes.
func (s *session) sendFrame(w *writer, f indexer.Frame) (n uint64, size, known int, err error) {
	o := &s.packing
	o.mu.Lock()
	defer o.mu.Unlock()
	payload := o.packer.AppendFrame(w.packed[:0], f)
	if cap(payload) <= keepBytes {
		w.packed = payload
	}
	send := w.f.links.Send
	if w.batching {
		send = w.f.links.Queue
	}
	if n, err = send(s.id, payload); err != nil {
		return 0, 0, 0, err
	}
	o.packer.Sent()
	return n, len(payload), o.packer.Named(), nil
}
