package pressure

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/local"
	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/link"
)

// heardWithin is how recently a link must have carried a message from a member that counts as slow and not as
// dead. It is below the default detection time, so a host that fails is detected no later.
const heardWithin = 1200 * time.Millisecond

// heardLateWithin replaces heardWithin while this node reads its links late. With a fiftieth of a core, healthy
// members seem silent for more than 3 s.
const heardLateWithin = 5 * time.Second

// noticeRepeats is how often a changed notice is sent again, because one may be lost.
const noticeRepeats = 3

// Deps holds the dependencies of a Monitor. All are required.
type Deps struct {
	Boot  uint64 // this process's boot ID
	Peers *peers.Directory
	Hub   *link.Hub
	Raft  interface{ DiskStalled() bool }
	// Stalled names the lane or event loop that makes no progress, or returns "".
	Stalled func() string
	// Utilization returns how busy this node's NIC or CPU is, from 0 to 1.
	Utilization func() float64
}

// Monitor keeps a State current. It is safe for concurrent use.
type Monitor struct {
	*State
	deps Deps

	streams     atomic.Pointer[streams] // nil before Attach
	transitLag  atomic.Int64            // a time.Duration; see replicaLag
	latestRoles atomic.Pointer[roles]
	sent        atomic.Pointer[[]byte] // the latest notice, encoded; nil once it no longer holds

	timers, stoppedTimers lateTimers // belong to Run
}

// streams holds the components that exist only once this process is a member.
type streams struct {
	node        *local.Node
	unreachable func() []uint64 // the sources whose engines this node cannot connect to
}

// NewMonitor returns a Monitor of a node that has no streams yet.
func NewMonitor(s *State, deps Deps) *Monitor {
	return &Monitor{State: s, deps: deps}
}

// Attach adds the node's streams, and begins to accept notices. It must precede Run and the Append methods.
func (m *Monitor) Attach(node *local.Node, unreachable func() []uint64) {
	m.streams.Store(&streams{node: node, unreachable: unreachable})
	m.deps.Peers.Handle(methodBehind, m.serveNotice)
}

func (m *Monitor) node() *local.Node { return m.streams.Load().node }

// Slow reports whether pressure explains why a member misses probes and RPCs, although it still sends.
func (m *Monitor) Slow(name string) bool { return m.stillSends(name) && m.ExplainsSilence(name) }

// Vouch reports whether a member that is dead in gossip still sends, while some node is under pressure. Such a node
// misses the responses to its probes, and announces healthy members as dead.
func (m *Monitor) Vouch(name string) bool {
	return m.stillSends(name) && (m.UnderPressure() || m.notices.anyOverloaded())
}

func (m *Monitor) stillSends(name string) bool {
	limit := heardWithin
	if m.readsLate() {
		limit = heardLateWithin
	}
	return m.deps.Hub.Silence(name) < limit
}

// readsLate reports whether a silence is probably this node's own fault: it lacks CPU, or it alone is under pressure.
// The cause does not suffice, because a lack of CPU takes several samples to show.
func (m *Monitor) readsLate() bool {
	cause := m.own.Pressure().Cause
	return cause == admission.CPU || cause != "" && !m.notices.anyOverloaded()
}

// Run samples the pressure until ctx is done. It sends notices while this node is behind, and
// a few more after a change.
func (m *Monitor) Run(ctx context.Context) error {
	timer := time.NewTimer(0)
	defer timer.Stop()
	var announced announcements
	for {
		wait := transport.UntilTogether(time.Now(), noticeEvery)
		due := time.Now().Add(wait)
		timer.Reset(wait)
		select {
		case <-ctx.Done():
			return nil
		case <-timer.C:
		case <-m.node().Ingest().BehindChanged():
		}
		m.sample(time.Since(due))

		now := time.Now()
		if err := m.announce(&announced, m.ownNotice(now), now); err != nil {
			return err
		}
	}
}

// announcements is what Run has sent so far.
type announcements struct {
	previous  notice // of the previous sample
	sendsLeft int    // because of the latest change
	sent      uint64
	sentAt    time.Time
}

// announce broadcasts the notice of a sample, if it changes a mark or a renewal is due.
func (m *Monitor) announce(a *announcements, current notice, now time.Time) error {
	if !current.sameMarks(&a.previous) {
		a.sendsLeft = 1 + noticeRepeats
	}
	m.notices.noteReplaced(&a.previous, &current, now)
	a.previous = current
	if current.empty() {
		m.sent.Store(nil) // no broadcast withdraws Overloaded or Adopting
	}
	renewalDue := !current.empty() && now.Sub(a.sentAt) >= renewEvery
	if a.sendsLeft == 0 && !renewalDue {
		return nil
	}
	a.sendsLeft = max(a.sendsLeft-1, 0)
	a.sentAt = now
	a.sent++
	current.Number = a.sent
	return m.broadcast(current)
}

func (m *Monitor) ownNotice(now time.Time) notice {
	return notice{
		Boot:       m.deps.Boot,
		Overloaded: m.UnderPressure(),
		Adopting:   m.AdoptedSince(now.Add(-2 * renewEvery)),
		Backlogs:   m.appendOwnBacklogs(nil, now),
	}
}

func (m *Monitor) broadcast(x notice) error {
	req, err := msgpack.Marshal(&x)
	if err != nil {
		return fmt.Errorf("encode backlog notice: %w", err)
	}
	m.sent.Store(&req)
	for _, peer := range m.deps.Peers.Others() {
		m.deps.Peers.Notify(peer.Name, methodBehind, req) // the next notice replaces one that is lost
	}
	return nil
}

func (m *Monitor) serveNotice(_ context.Context, peer string, req []byte) ([]byte, error) {
	x := notice{peer: peer, received: time.Now()}
	if err := msgpack.Unmarshal(req, &x); err != nil {
		return nil, fmt.Errorf("backlog notice from %s: %w", peer, err)
	}
	m.notices.add(peer, x)
	return nil, nil
}
