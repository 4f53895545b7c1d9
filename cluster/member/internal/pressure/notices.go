package pressure

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/local"
	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/transport/link"
)

// A node that is behind notifies all members, so that each marks its responses.
// The notices bypass Raft, because an overloaded node cannot afford a commit for each stream.
const (
	methodBehind = "ingest.behind"
	noticeEvery  = 100 * time.Millisecond
	// renewEvery is the interval of notices that change no mark.
	renewEvery = 500 * time.Millisecond
	// noticeTTL is how long a notice stays valid unless it is replaced or prolonged. It ends the marks if the notice
	// that withdrew them was lost.
	noticeTTL = peers.NotifyTimeout
)

// notice is the request of methodBehind. It replaces the sender's previous one.
type notice struct {
	Boot       uint64          `msgpack:"Boot"`   // the sender's boot ID
	Number     uint64          `msgpack:"Number"` // orders the notices of that process
	Backlogs   []local.Backlog `msgpack:"Backlogs"`
	Overloaded bool            `msgpack:"Overloaded"` // see State.UnderPressure
	Adopting   bool            `msgpack:"Adopting"`   // see State.Adopting

	// The receiver sets these. They are not encoded.
	peer      string
	received  time.Time
	prolonged time.Time // see notices.prolong
}

// marksAt reports whether the notice still marks responses.
func (x *notice) marksAt(now time.Time) bool {
	return now.Sub(x.received) <= noticeTTL || now.Sub(x.prolonged) <= noticeTTL
}

func (x *notice) empty() bool {
	return len(x.Backlogs) == 0 && !x.Overloaded && !x.Adopting
}

// sameMarks reports whether two notices mark the same responses.
func (x *notice) sameMarks(other *notice) bool {
	return slices.EqualFunc(x.Backlogs, other.Backlogs, func(a, b local.Backlog) bool {
		sameKind := a.Replicas == b.Replicas && (a.Streams == 0) == (b.Streams == 0)
		return sameKind && a.Group == b.Group && a.Workers == b.Workers
	})
}

// notices holds the latest notice of each peer.
type notices struct {
	mu     sync.Mutex
	latest map[string]notice        // by peer name; guarded by mu
	active atomic.Pointer[[]notice] // the notices that are not empty; replaced under mu, and read without it
	// caughtUp is when a notice of this node or a peer last replaced one with other backlogs; nil = never.
	caughtUp atomic.Pointer[time.Time]
}

// noteReplaced records the time if a notice may withdraw a mark of the previous one.
func (n *notices) noteReplaced(previous, next *notice, now time.Time) {
	if len(previous.Backlogs) > 0 && !next.sameMarks(previous) {
		n.caughtUp.Store(&now)
	}
}

func (n *notices) add(peer string, x notice) {
	n.mu.Lock()
	defer n.mu.Unlock()
	old := n.latest[peer]
	if old.Boot == x.Boot && old.Number >= x.Number {
		return // outdated: RPCs are served concurrently and may be reordered
	}
	n.noteReplaced(&old, &x, x.received)
	if n.latest == nil {
		n.latest = map[string]notice{}
	}
	n.latest[peer] = x
	maps.DeleteFunc(n.latest, func(_ string, o notice) bool { return !o.marksAt(x.received) })
	n.publishLocked()
}

// prolong keeps the backlogs of ingest nodes whose links are silent or late. The lack of a renewal then proves
// nothing, and owners with better links may still serve the late streams.
func (n *notices) prolong(fromIngestNodes []link.Transit, now time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	changed := false
	for _, t := range fromIngestNodes {
		x := n.latest[t.Peer]
		if slowLink(t) && len(x.Backlogs) > 0 && x.marksAt(now) {
			x.prolonged = now
			n.latest[t.Peer] = x
			changed = true
		}
	}
	if changed {
		n.publishLocked()
	}
}

// slowLink reports whether a renewal may be missing because of the link.
func slowLink(t link.Transit) bool { return t.Silent || t.SinceLate < renewEvery }

// forget drops the expired notices, except that a peer behind a slow link keeps its last known cause.
func (n *notices) forget(transits []link.Transit, now time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	before := len(n.latest)
	maps.DeleteFunc(n.latest, func(peer string, x notice) bool {
		return !x.marksAt(now) && !slices.ContainsFunc(transits, func(t link.Transit) bool { return t.Peer == peer && slowLink(t) })
	})
	if len(n.latest) < before {
		n.publishLocked()
	}
}

func (n *notices) publishLocked() {
	var active []notice
	for _, o := range n.latest {
		if len(o.Backlogs) > 0 {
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

// cause returns the cause of a peer's backlog, or "".
func (n *notices) cause(peer string) (cause string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, b := range n.latest[peer].Backlogs {
		cause = cmp.Or(cause, string(b.Cause))
	}
	return cause
}

func (n *notices) anyOverloaded() bool {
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
			if x := &(*active)[i]; x.marksAt(time.Now()) && !yield(x) {
				return
			}
		}
	}
}
