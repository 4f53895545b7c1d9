package member

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/cluster"
	"github.com/kvcluster/kvcluster/cluster/ingest"
	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/transport"
)

// A node that is behind, or has cleared ranks after a loss, notifies all members, so that each marks its
// responses. The notices bypass Raft, because an overloaded node cannot afford a commit for each stream.
// Nodes before release 0.4 reject the method and mark nothing.
const (
	methodBehind = "ingest.behind"
	noticeEvery  = 100 * time.Millisecond
	// renewEvery is the interval of notices that change no mark.
	renewEvery = 500 * time.Millisecond
	// noticeTTL is how long a notice stays valid unless it is replaced. By then, the replicas that an
	// unresponsive node feeds are no longer read.
	noticeTTL = 3500 * time.Millisecond
)

// notice is the request of methodBehind. It replaces the sender's previous one.
type notice struct {
	Boot, Number uint64 // the sender's boot ID, and a counter that orders its notices
	Backlogs     []cluster.Backlog
	Cleared      []ingest.Cleared
	Overloaded   bool // see Member.underPressure
	Adopting     bool // see Member.adopting

	// The receiver sets these. They are not encoded.
	peer     string
	received time.Time
}

func (x *notice) paused() bool {
	return slices.ContainsFunc(x.Backlogs, func(b cluster.Backlog) bool { return b.Paused > 0 })
}

// notices holds the latest notice of each peer.
type notices struct {
	mu     sync.Mutex
	latest map[string]notice        // by peer name; guarded by mu
	active atomic.Pointer[[]notice] // the notices that are not empty; replaced under mu, and read without it
}

func (n *notices) add(peer string, x notice) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if old := n.latest[peer]; old.Boot == x.Boot && old.Number >= x.Number {
		return // outdated: RPCs are served concurrently and may be reordered
	}
	if n.latest == nil {
		n.latest = map[string]notice{}
	}
	n.latest[peer] = x
	maps.DeleteFunc(n.latest, func(_ string, o notice) bool { return x.received.Sub(o.received) > noticeTTL })
	var active []notice
	for _, o := range n.latest {
		if len(o.Backlogs)+len(o.Cleared) > 0 {
			active = append(active, o)
		}
	}
	n.active.Store(&active)
}

// of returns a peer's latest notice, or an empty one if that has expired.
func (n *notices) of(peer string) notice {
	n.mu.Lock()
	defer n.mu.Unlock()
	if x := n.latest[peer]; time.Since(x.received) <= noticeTTL {
		return x
	}
	return notice{}
}

// pressed reports whether a peer's latest notice says that it is under pressure.
func (n *notices) pressed(peer string) bool { return n.of(peer).Overloaded }

// cause returns the cause of a peer's backlog, or "".
func (n *notices) cause(peer string) (cause string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, b := range n.latest[peer].Backlogs {
		cause = cmp.Or(cause, string(b.Cause))
	}
	return cause
}

func (n *notices) anyPressed() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, x := range n.latest {
		if x.Overloaded && time.Since(x.received) <= noticeTTL {
			return true
		}
	}
	return false
}

// valid yields the notices that are not empty and have not expired.
func (n *notices) valid(yield func(*notice) bool) {
	if active := n.active.Load(); active != nil {
		for i := range *active {
			if x := &(*active)[i]; time.Since(x.received) <= noticeTTL && !yield(x) {
				return
			}
		}
	}
}

// AppendBacklogs appends the current backlogs of this node and of the other members, as far as they can affect a score.
func (m *Member) AppendBacklogs(dst []cluster.Backlog) []cluster.Backlog {
	now, from := time.Now(), len(dst)
	dst = m.appendOwnBacklogs(dst, now)
	for x := range m.notices.valid {
		for _, b := range x.Backlogs {
			if now.Sub(x.received) > renewEvery+2*noticeEvery { // further workers may have fallen behind
				b.Workers = ""
			}
			dst = append(dst, b)
		}
	}
	if len(dst) == from {
		return dst
	}
	r := m.roles()
	return dst[:from+len(slices.DeleteFunc(dst[from:], func(b cluster.Backlog) bool { return !r.affectsScores(b) }))]
}

// AppendCleared appends the recently cleared ranks of this node and of the other members.
func (m *Member) AppendCleared(dst []ingest.Cleared) []ingest.Cleared {
	dst = m.node.Ingest().AppendCleared(dst)
	for x := range m.notices.valid {
		dst = append(dst, x.Cleared...)
	}
	return dst
}

func (m *Member) appendOwnBacklogs(dst []cluster.Backlog, now time.Time) []cluster.Backlog {
	// A stalled node's replicas are out of service at once, and its streams when their sessions lapse.
	since := m.stalledSince.Load()
	if since != nil && now.Sub(*since) > noticeTTL {
		return dst
	}
	if lag := m.hub.Lag(); since == nil && lag >= transport.LateAfter {
		dst = append(dst, cluster.Backlog{Node: m.cfg.Self.Name, Replicas: true, Age: lag, Cause: ingest.CPU})
	}
	if lag := time.Duration(m.transitLag.Load()); since == nil && lag >= admission.MarkFrom {
		dst = append(dst, cluster.Backlog{Node: m.cfg.Self.Name, Replicas: true, Age: lag, Cause: ingest.Network})
	}
	return m.node.AppendBacklogs(dst, now)
}

func (m *Member) serveBehind(_ context.Context, peer string, req []byte) ([]byte, error) {
	x := notice{peer: peer, received: time.Now()}
	if err := msgpack.Unmarshal(req, &x); err != nil {
		return nil, fmt.Errorf("backlog notice from %s: %w", peer, err)
	}
	m.notices.add(peer, x)
	return nil, nil
}

// sameMarks reports whether two lists of backlogs mark the same responses.
func sameMarks(a, b []cluster.Backlog) bool {
	return slices.EqualFunc(a, b, func(x, y cluster.Backlog) bool {
		return x.Replicas == y.Replicas && (x.Streams == 0) == (y.Streams == 0) && x.Group == y.Group && x.Workers == y.Workers
	})
}

// announceBacklogs samples the pressure. It sends notices while this node is behind or has cleared ranks, and
// a few more after a change.
func (m *Member) announceBacklogs(ctx context.Context) error {
	const allClears = 3 // one may be lost
	timer := time.NewTimer(0)
	defer timer.Stop()
	x, left, sent := notice{Boot: m.cfg.Self.Boot}, 0, time.Time{}
	for {
		wait := transport.UntilTogether(time.Now(), noticeEvery)
		due := time.Now().Add(wait)
		timer.Reset(wait)
		select {
		case <-ctx.Done():
			return nil
		case <-timer.C:
		case <-m.node.Ingest().BehindChanged():
		}
		m.samplePressure(time.Since(due))
		now, before, marked := time.Now(), x.Cleared, x.Backlogs
		x.Overloaded, x.Adopting = m.underPressure(), m.adoptedSince(now.Add(-2*renewEvery))
		x.Backlogs, x.Cleared = m.appendOwnBacklogs(nil, now), m.node.Ingest().AppendCleared(nil)
		if !sameMarks(x.Backlogs, marked) || !reflect.DeepEqual(x.Cleared, before) {
			left = allClears + 1
		}
		empty := len(x.Backlogs)+len(x.Cleared) == 0 && !x.Overloaded && !x.Adopting
		if left == 0 && (empty || now.Sub(sent) < renewEvery) {
			continue
		}
		left, sent = max(left-1, 0), now
		x.Number++
		req, err := msgpack.Marshal(&x)
		if err != nil {
			return fmt.Errorf("encode backlog notice: %w", err)
		}
		for _, peer := range m.control.View().Members {
			if peer.Name != m.cfg.Self.Name {
				m.notify(peer.Name, methodBehind, req) // the next notice replaces one that is lost
			}
		}
	}
}
