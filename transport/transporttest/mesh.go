package transporttest

import (
	"container/heap"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// maxMeshInbox bounds the messages in flight to one endpoint. Further messages are lost, as at libzmq's
// high-water mark.
const maxMeshInbox = 65_536

var (
	_ transport.MeshNetwork = (*Network)(nil)
	_ transport.Mesh        = (*mesh)(nil)
)

// MeshFault decides the fate of one message. The message arrives once per returned delay, so no delay loses
// it and two duplicate it. Messages with equal delays keep their order; others may overtake. A MeshFault is
// called for one message at a time, and must neither call the network nor retain the message.
type MeshFault func(message []byte) []time.Duration

// meshes is the mesh state of a Network. Its mutex guards its fields, all boxes and the state of each mesh.
type meshes struct {
	sync.Mutex
	boxes     map[string]*meshBox     // by endpoint
	wildcards int                     // number of wildcard addresses assigned
	faults    map[[2]string]MeshFault // by sender and receiver name
	cut       map[[2]string]bool      // directions that CutMesh has blocked
	order     uint64                  // counter for envelope.order
}

// meshBox holds the messages in flight to an endpoint. It outlives the mesh that is bound there, so a message
// for a node that has been replaced reaches its successor.
type meshBox struct {
	bound *mesh // nil while the endpoint is unbound
	inbox inbox
}

func (n *Network) boxLocked(endpoint string) *meshBox {
	if n.meshes.boxes == nil {
		n.meshes.boxes = map[string]*meshBox{}
	}
	b := n.meshes.boxes[endpoint]
	if b == nil {
		b = &meshBox{}
		n.meshes.boxes[endpoint] = b
	}
	return b
}

// SetMeshFault applies f to every message from one node to another; nil removes the fault. The fault persists
// when the nodes restart.
func (n *Network) SetMeshFault(from, to string, f MeshFault) {
	n.meshes.Lock()
	defer n.meshes.Unlock()
	if f == nil {
		delete(n.meshes.faults, [2]string{from, to})
		return
	}
	if n.meshes.faults == nil {
		n.meshes.faults = map[[2]string]MeshFault{}
	}
	n.meshes.faults[[2]string{from, to}] = f
}

// CutMesh drops all messages from one node to another, in that direction only, until HealMesh. Messages
// already in flight still arrive. Send still returns true.
func (n *Network) CutMesh(from, to string) { n.setCut(from, to, true) }

// HealMesh ends CutMesh.
func (n *Network) HealMesh(from, to string) { n.setCut(from, to, false) }

func (n *Network) setCut(from, to string, cut bool) {
	n.meshes.Lock()
	defer n.meshes.Unlock()
	if n.meshes.cut == nil {
		n.meshes.cut = map[[2]string]bool{}
	}
	n.meshes.cut[[2]string{from, to}] = cut
}

// PauseMesh pauses or resumes delivery to a node, like SIGSTOP. Messages wait and arrive together when the
// node resumes. A paused node can still send.
func (n *Network) PauseMesh(name string, paused bool) {
	n.meshes.Lock()
	defer n.meshes.Unlock()
	for _, b := range n.meshes.boxes {
		if b.bound != nil && b.bound.cfg.Name == name {
			b.bound.paused = paused
			b.bound.signal()
		}
	}
}

// NewMesh implements transport.MeshNetwork.
func (n *Network) NewMesh(cfg transport.MeshConfig) (transport.Mesh, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("new mesh: %w", err)
	}
	cfg = cfg.WithDefaults()
	if err := checkName(cfg.Bind, true); err != nil {
		return nil, fmt.Errorf("new mesh %s: %w", cfg.Name, err)
	}
	n.meshes.Lock()
	defer n.meshes.Unlock()
	endpoint := cfg.Bind
	if w := wildcard(endpoint); w != "" {
		n.meshes.wildcards++
		endpoint = fmt.Sprintf("%s%d", endpoint[:len(endpoint)-len(w)], 100_000+n.meshes.wildcards)
	}
	box := n.boxLocked(endpoint)
	if box.bound != nil {
		return nil, fmt.Errorf("new mesh %s: bind %s: %w", cfg.Name, endpoint, transport.ErrAddressInUse)
	}
	m := &mesh{
		net: n, cfg: cfg, endpoint: endpoint, box: box, peers: map[string]string{}, outboxes: map[string]*outbox{},
		wake: make(chan struct{}, 1), stop: make(chan struct{}), done: make(chan struct{}),
	}
	box.bound = m
	// Drop the messages that arrived while the endpoint was unbound.
	for now := time.Now(); len(box.inbox) > 0 && !box.inbox[0].at.After(now); {
		heap.Pop(&box.inbox)
	}
	go m.run()
	return m, nil
}

// mesh implements transport.Mesh.
type mesh struct {
	// Immutable after construction.
	net      *Network
	cfg      transport.MeshConfig
	endpoint string
	wake     chan struct{} // holds a token when run should check the inbox
	stop     chan struct{} // closed by Close
	done     chan struct{} // closed when run returns

	// Guarded by Network.meshes.
	box      *meshBox           // messages in flight to endpoint
	peers    map[string]string  // endpoints by name
	outboxes map[string]*outbox // by peer, while messages wait for a card
	queued   []queuedMessage    // see Queue; oldest first
	paused   bool               // see PauseMesh
	closed   bool               // Close was called
}

// Endpoint implements transport.Mesh.
func (m *mesh) Endpoint() string { return m.endpoint }

// SetPeer implements transport.Mesh.
func (m *mesh) SetPeer(name, endpoint string) error {
	if err := transport.CheckNodeName(name); err != nil {
		return fmt.Errorf("mesh %s: set peer: %w", m.cfg.Name, err)
	}
	if endpoint != "" {
		if err := checkName(endpoint, false); err != nil {
			return fmt.Errorf("mesh %s: set peer %s: %w", m.cfg.Name, name, err)
		}
	}
	m.net.meshes.Lock()
	defer m.net.meshes.Unlock()
	if m.closed {
		return fmt.Errorf("mesh %s: set peer %s: %w", m.cfg.Name, name, transport.ErrClosed)
	}
	if endpoint == "" {
		delete(m.peers, name)
	} else {
		m.peers[name] = endpoint
	}
	return nil
}

// Send implements transport.Mesh.
func (m *mesh) Send(to string, parts ...[]byte) bool {
	message := slices.Concat(parts...)
	if int64(len(message)) > m.cfg.MaxMessage {
		return false
	}
	m.net.meshes.Lock()
	defer m.net.meshes.Unlock()
	m.flushLocked(to)
	return m.peers[to] != "" && !m.closed && m.transmitLocked(to, message)
}

type queuedMessage struct {
	to      string
	message []byte
}

// Queue implements transport.Mesh. The message always waits, which exposes a missing Flush.
func (m *mesh) Queue(to string, parts ...[]byte) bool {
	message := slices.Concat(parts...)
	if int64(len(message)) > m.cfg.MaxMessage {
		return false
	}
	m.net.meshes.Lock()
	defer m.net.meshes.Unlock()
	if m.peers[to] == "" || m.closed {
		return false
	}
	if m.net.boxLocked(m.peers[to]).bound == nil { // the result must be that of Send
		return m.transmitLocked(to, message)
	}
	m.queued = append(m.queued, queuedMessage{to, message})
	return true
}

// Flush implements transport.Mesh.
func (m *mesh) Flush() {
	m.net.meshes.Lock()
	defer m.net.meshes.Unlock()
	for len(m.queued) > 0 {
		m.flushLocked(m.queued[0].to)
	}
}

// flushLocked transmits the messages that are queued for one peer.
func (m *mesh) flushLocked(to string) {
	for _, q := range m.queued {
		if q.to == to && !m.closed {
			m.transmitLocked(to, q.message)
		}
	}
	m.queued = slices.DeleteFunc(m.queued, func(q queuedMessage) bool { return q.to == to })
}

// deliverLocked applies the faults to a message that has passed the cards.
func (m *mesh) deliverLocked(to string, message []byte) bool {
	ms := &m.net.meshes
	endpoint, ok := m.peers[to]
	if !ok {
		return false
	}
	direction := [2]string{m.cfg.Name, to}
	if ms.cut[direction] {
		return true
	}
	box := m.net.boxLocked(endpoint)
	if fault := ms.faults[direction]; fault != nil {
		for _, d := range fault(message) {
			m.putLocked(box, d, slices.Clone(message))
		}
		return true
	}
	// An unbound endpoint has no connection, which Send reports.
	return box.bound != nil && m.putLocked(box, 0, message)
}

// putLocked schedules a message to arrive after d. It returns false if the inbox is full or the message too long.
func (m *mesh) putLocked(box *meshBox, d time.Duration, message []byte) bool {
	if len(box.inbox) >= maxMeshInbox || box.bound != nil && int64(len(message)) > box.bound.cfg.MaxMessage {
		return false
	}
	m.net.meshes.order++
	heap.Push(&box.inbox, envelope{time.Now().Add(max(d, 0)), m.net.meshes.order, m.cfg.Name, message})
	if box.bound != nil {
		box.bound.signal()
	}
	return true
}

func (m *mesh) signal() {
	select {
	case m.wake <- struct{}{}:
	default:
	}
}

// run passes each message to the handler when it is due, until Close.
func (m *mesh) run() {
	defer close(m.done)
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for {
		e, wait := m.next()
		if e.from != "" {
			m.cfg.Handler(e.from, e.message)
			m.net.meshes.Lock()
			m.flushLocked(e.from)
			m.net.meshes.Unlock()
			// Overwrite the message to expose a handler that retains it.
			for i := range e.message {
				e.message[i] = 0xdb
			}
			continue
		}
		var due <-chan time.Time
		timer.Stop()
		if wait > 0 {
			timer.Reset(wait)
			due = timer.C
		}
		select {
		case <-m.wake:
		case <-due:
		case <-m.stop:
			return
		}
	}
}

// next removes and returns a message that is due. Otherwise it returns an empty envelope and the time until
// the next message is due, or 0 if run must wait for a signal.
func (m *mesh) next() (envelope, time.Duration) {
	m.net.meshes.Lock()
	defer m.net.meshes.Unlock()
	if m.closed || m.paused || len(m.box.inbox) == 0 {
		return envelope{}, 0
	}
	if d := time.Until(m.box.inbox[0].at); d > 0 {
		return envelope{}, d
	}
	return heap.Pop(&m.box.inbox).(envelope), 0
}

// Close implements transport.Mesh.
func (m *mesh) Close() error {
	m.net.meshes.Lock()
	if !m.closed {
		m.closed = true
		m.box.bound = nil
		close(m.stop)
	}
	m.net.meshes.Unlock()
	<-m.done
	return nil
}

// envelope is a mesh message in flight.
type envelope struct {
	at      time.Time // arrival time
	order   uint64    // send order, which breaks ties
	from    string    // sender's name
	message []byte
}

// inbox is a min-heap of envelopes, ordered by arrival time and then by send order.
type inbox []envelope

func (b inbox) Len() int { return len(b) }
func (b inbox) Less(i, j int) bool {
	if !b[i].at.Equal(b[j].at) {
		return b[i].at.Before(b[j].at)
	}
	return b[i].order < b[j].order
}
func (b inbox) Swap(i, j int) { b[i], b[j] = b[j], b[i] }
func (b *inbox) Push(x any)   { *b = append(*b, x.(envelope)) }
func (b *inbox) Pop() any {
	old := *b
	e := old[len(old)-1]
	old[len(old)-1] = envelope{}
	*b = old[:len(old)-1]
	return e
}

// outbox holds the messages from one mesh to one peer that wait for the cards. Network.meshes guards it.
type outbox struct {
	messages [][]byte
	reserved int // leading bytes of messages that the cards have accepted
}

// transmitLocked passes a message through the cards, and then applies the faults.
func (m *mesh) transmitLocked(to string, message []byte) bool {
	o := m.outboxes[to]
	if o == nil {
		return m.pumpLocked(to, &outbox{messages: [][]byte{message}})
	}
	if len(o.messages) >= maxMeshInbox {
		return false
	}
	o.messages = append(o.messages, message)
	return true
}

// pumpLocked sends messages until one has to wait. It returns false if the last one was refused.
func (m *mesh) pumpLocked(to string, o *outbox) (accepted bool) {
	sender, receiver := m.net.Host(m.cfg.Name), m.net.Host(to)
	for len(o.messages) > 0 && !m.closed {
		if first := o.messages[0]; len(first) <= o.reserved {
			accepted = m.deliverLocked(to, first)
			o.messages, o.reserved = o.messages[1:], o.reserved-len(first)
			continue
		}
		n := -o.reserved // small messages share a quantum
		for i := 0; i < len(o.messages) && n < quantum; i++ {
			n = min(n+len(o.messages[i]), quantum)
		}
		o.reserved += n
		if d := sender.Transmit(receiver, n); d > 0 {
			m.outboxes[to] = o
			time.AfterFunc(d, func() {
				m.net.meshes.Lock()
				defer m.net.meshes.Unlock()
				m.pumpLocked(to, o)
			})
			return true
		}
	}
	delete(m.outboxes, to)
	return accepted
}
