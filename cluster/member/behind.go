package member

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/cluster"
	"github.com/kvcluster/kvcluster/transport"
)

// A node that is behind notifies all members, so that each marks its responses. The notices bypass
// Raft, because an overloaded node cannot afford a commit for each stream. Nodes before release 0.4
// reject the method and mark nothing.
const (
	methodBehind = "ingest.behind"
	noticeEvery  = 100 * time.Millisecond
	// noticeTTL is how long a notice stays valid unless it is replaced. By then, the replicas that an
	// unresponsive node feeds are no longer read.
	noticeTTL = 3500 * time.Millisecond
)

// notice is the request of methodBehind. A notice without backlogs cancels the previous one.
type notice struct {
	Boot, Number uint64 // the sender's boot ID, and a counter that orders its notices
	Backlogs     []cluster.Backlog

	received time.Time // set by the receiver; not encoded
}

// notices holds the latest notice of each peer.
type notices struct {
	mu     sync.Mutex
	latest map[string]notice        // by peer name; guarded by mu
	active atomic.Pointer[[]notice] // the notices with backlogs; replaced under mu, and read without it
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
		if len(o.Backlogs) > 0 {
			active = append(active, o)
		}
	}
	n.active.Store(&active)
}

func (n *notices) appendTo(dst []cluster.Backlog, now time.Time) []cluster.Backlog {
	if active := n.active.Load(); active != nil {
		for _, x := range *active {
			if now.Sub(x.received) <= noticeTTL {
				dst = append(dst, x.Backlogs...)
			}
		}
	}
	return dst
}

// AppendBacklogs appends the current backlogs of this node and of the other members.
func (m *Member) AppendBacklogs(dst []cluster.Backlog) []cluster.Backlog {
	now := time.Now()
	return m.notices.appendTo(m.appendOwnBacklogs(dst, now), now)
}

func (m *Member) appendOwnBacklogs(dst []cluster.Backlog, now time.Time) []cluster.Backlog {
	// A stalled node's replicas are out of service at once, and its streams when their sessions lapse.
	since := m.stalledSince.Load()
	if since != nil && now.Sub(*since) > noticeTTL {
		return dst
	}
	if lag := m.hub.Lag(); since == nil && lag >= transport.LateAfter {
		dst = append(dst, cluster.Backlog{Node: m.cfg.Self.Name, Replicas: true, Age: lag})
	}
	return m.node.AppendBacklogs(dst, now)
}

func (m *Member) serveBehind(_ context.Context, peer string, req []byte) ([]byte, error) {
	x := notice{received: time.Now()}
	if err := msgpack.Unmarshal(req, &x); err != nil {
		return nil, fmt.Errorf("backlog notice from %s: %w", peer, err)
	}
	m.notices.add(peer, x)
	return nil, nil
}

// announceBacklogs sends notices while this node is behind, and a few empty ones afterwards.
func (m *Member) announceBacklogs(ctx context.Context) error {
	const allClears = 3 // one may be lost
	timer := time.NewTimer(0)
	defer timer.Stop()
	x, left := notice{Boot: m.cfg.Self.Boot}, 0
	for {
		timer.Reset(transport.UntilTogether(time.Now(), noticeEvery))
		select {
		case <-ctx.Done():
			return nil
		case <-timer.C:
		case <-m.node.Ingest().BehindChanged():
		}
		if x.Backlogs = m.appendOwnBacklogs(x.Backlogs[:0], time.Now()); len(x.Backlogs) > 0 {
			left = allClears + 1
		}
		if left == 0 {
			continue
		}
		left--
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
