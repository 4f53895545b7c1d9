// Package peers lets the replicas of a router count each other's requests in flight, so that
// one does not queue a request behind a prefill that another has just started. The engines'
// gauges cannot replace this: they count requests, and do not tell a prefill from a generation.
//
// Each replica serves its own work as a stream of JSON lines (this file) and follows the streams
// of the others (follow.go):
//
//	{"replica":"ID","group":"default","queues":true}
//	{"worker":"a","rank":0,"requests":2,"tokens":9000,"queued":8000,"context":12000,…} a rank's new totals
//	{"turn":{"key":7,"rank":9,"tokens":4000}}                                          a conversation's rank
//	{"adapter":{"worker":"a","rank":0,"key":5}}                                        a rank's use of an adapter
//	{}                                                                                 heartbeat
//
// Requests never wait for a peer. A peer's work counts only while its stream is alive.
package peers

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"encoding/json"
	"log/slog"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/router/auth"
	"github.com/kvcluster/kvcluster/router/routing/policy"
)

// Path is the route of the stream.
const Path = "/load"

const (
	heartbeat = time.Second
	// silenceTimeout ends a stream that cannot be read or written.
	silenceTimeout = 3 * heartbeat
	// batchDelay separates two writes to a stream, which bounds the cost at any request rate.
	batchDelay = time.Millisecond
	// maxPeers bounds the streams in each direction.
	maxPeers = 64
	// maxPendingNews bounds the turns and adapters that wait for a slow reader, which misses further ones.
	maxPendingNews = 4096
)

// Rank identifies an engine rank.
type Rank struct {
	Worker string `json:"worker"`
	Rank   uint32 `json:"rank"`
}

type hello struct {
	Replica string `json:"replica"`
	Group   string `json:"group"`
	Queues  bool   `json:"queues"` // the router holds requests while the engines are full
}

type update struct {
	Rank
	policy.Work
}

// Turn says which rank has served a request of a conversation.
type Turn struct {
	Key    uint64 `json:"key"`    // the key by which the conversation's next turn finds this one
	Rank   uint64 `json:"rank"`   // policy.RankID
	Tokens uint32 `json:"tokens"` // the length of the prompt; 0 = unknown
}

// AdapterUse says that a rank has got or finished a request for a LoRA adapter.
type AdapterUse struct {
	Rank
	Key uint64 `json:"key"` // policy.AdapterKey
}

// news is a line of the stream that announces an event instead of a rank's totals. Exactly one field is set.
type news struct {
	Turn    *Turn       `json:"turn,omitempty"`
	Adapter *AdapterUse `json:"adapter,omitempty"`
}

// Set is one replica's view of itself and its peers. It is safe for concurrent use.
type Set struct {
	// OnTurn and OnAdapter receive what the peers announce. Set them before Follow.
	OnTurn    func(Turn)
	OnAdapter func(AdapterUse)
	// Token returns this router's token for the index; nil = none. Set it before the set is used.
	Token func() string

	self hello
	log  *slog.Logger

	mu          sync.Mutex
	own         map[Rank]policy.Work // without idle ranks
	subscribers map[*subscriber]struct{}
	followed    map[string]bool          // by replica ID
	queueless   int                      // the followed peers without hello.Queues
	busy        int                      // the followed peers with work in flight
	others      map[Rank]policy.Work     // the sum over the followed peers, without idle ranks
	changed     map[Rank]struct{}        // the ranks whose entry in others has changed since the last call of Changes
	resolved    map[Address][]netip.Addr // the latest addresses of each peer; only they may read the stream
}

// subscriber holds what a stream has yet to send. A slow reader gets only the latest totals.
type subscriber struct {
	pending map[Rank]policy.Work
	news    []news
	wake    chan struct{}
}

func (sub *subscriber) notify() {
	select {
	case sub.wake <- struct{}{}:
	default:
	}
}

// New returns the set of a replica that routes for a group.
func New(group string, log *slog.Logger) *Set {
	return &Set{
		OnTurn:      func(Turn) {},
		OnAdapter:   func(AdapterUse) {},
		self:        hello{Replica: rand.Text(), Group: group, Queues: true},
		log:         log,
		own:         map[Rank]policy.Work{},
		subscribers: map[*subscriber]struct{}{},
		followed:    map[string]bool{},
		others:      map[Rank]policy.Work{},
		changed:     map[Rank]struct{}{},
		resolved:    map[Address][]netip.Addr{},
	}
}

func store(m map[Rank]policy.Work, rank Rank, work policy.Work) {
	if work == (policy.Work{}) {
		delete(m, rank)
	} else {
		m[rank] = work
	}
}

// Publish sets this replica's work on a rank. It does no I/O.
func (s *Set) Publish(rank Rank, work policy.Work) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.own[rank] == work {
		return
	}
	store(s.own, rank, work)
	for sub := range s.subscribers {
		sub.pending[rank] = work
		sub.notify()
	}
}

// Announce tells the present peers about a turn. It does no I/O.
func (s *Set) Announce(turn Turn) { s.announce(news{Turn: &turn}) }

// AnnounceAdapter is Announce for the use of an adapter.
func (s *Set) AnnounceAdapter(use AdapterUse) { s.announce(news{Adapter: &use}) }

func (s *Set) announce(line news) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for sub := range s.subscribers {
		if len(sub.news) < maxPendingNews {
			sub.news = append(sub.news, line)
			sub.notify()
		}
	}
}

// Work returns the peers' total work on a rank.
func (s *Set) Work(rank Rank) policy.Work {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.others[rank]
}

// Changes calls f with the peers' total work on each rank whose total has changed since the last call. Call
// Changes regularly, to bound the changes that wait. The function f must not call the set.
func (s *Set) Changes(f func(Rank, policy.Work)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.changed) == 0 {
		return
	}
	for rank := range s.changed {
		f(rank, s.others[rank])
	}
	s.changed = map[Rank]struct{}{} // a cleared map would keep the size of its largest burst
}

// Count returns the number of peers whose work counts.
func (s *Set) Count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.followed)
}

// Busy returns the number of peers that have work in flight.
func (s *Set) Busy() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.busy
}

// AllQueue reports whether each peer holds its requests while the engines are full. A peer that does not
// would take every place that this router leaves in the engines' queues.
func (s *Set) AllQueue() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.queueless == 0
}

// ServeHTTP streams this replica's work until the connection ends.
func (s *Set) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if !s.admits(r) {
		http.Error(w, "this stream has the conversations' hashes, and is only for routers with this one's token, its user on this machine, or an address of its --load-peers", http.StatusForbidden)
		return
	}
	sub := s.subscribe()
	if sub == nil {
		http.Error(w, "too many peers follow this router", http.StatusServiceUnavailable)
		return
	}
	defer s.unsubscribe(sub)
	w.Header().Set("Content-Type", "application/x-ndjson")
	flow := http.NewResponseController(w)
	out := json.NewEncoder(w)
	beat := time.NewTicker(heartbeat)
	defer beat.Stop()
	for lines := []any{s.self}; ; {
		totals, announced := s.take(sub)
		for _, line := range announced {
			lines = append(lines, line)
		}
		for rank, work := range totals {
			lines = append(lines, update{rank, work})
		}
		_ = flow.SetWriteDeadline(time.Now().Add(silenceTimeout)) // supported by every net/http connection
		for _, line := range lines {
			if out.Encode(line) != nil {
				return
			}
		}
		if flow.Flush() != nil {
			return
		}
		time.Sleep(batchDelay)
		select {
		case <-r.Context().Done():
			return
		case <-sub.wake:
			lines = nil
		case <-beat.C:
			lines = []any{struct{}{}}
		}
	}
}

// subscribe returns nil if there are too many subscribers.
func (s *Set) subscribe() *subscriber {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.subscribers) == maxPeers {
		return nil
	}
	sub := &subscriber{pending: maps.Clone(s.own), wake: make(chan struct{}, 1)}
	s.subscribers[sub] = struct{}{}
	return sub
}

func (s *Set) unsubscribe(sub *subscriber) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.subscribers, sub)
}

func (s *Set) take(sub *subscriber) (map[Rank]policy.Work, []news) {
	s.mu.Lock()
	defer s.mu.Unlock()
	pending := sub.pending
	sub.pending = map[Rank]policy.Work{}
	announced := sub.news
	sub.news = nil
	return pending, announced
}

// proofHeader lets a reader prove that it has the same token as the router whose stream it asks for. The reader's
// address is not enough, because a service mesh or NAT may hide it.
const proofHeader = "X-Kvcluster-Peer"

// proof returns the value of proofHeader, or "" without a token. The value is a hash, so it neither discloses the
// token nor works in its place.
func (s *Set) proof() string {
	if s.Token == nil {
		return ""
	}
	digest := sha256.Sum256([]byte("kvcluster load peer v1 " + s.Token()))
	return hex.EncodeToString(digest[:])
}

// admits reports whether a caller may read the stream.
func (s *Set) admits(r *http.Request) bool {
	proof := s.proof()
	proved := proof != "" && subtle.ConstantTimeCompare([]byte(proof), []byte(r.Header.Get(proofHeader))) == 1
	return proved || auth.Unprivileged(r) == "" || s.isPeer(auth.Address(r))
}

// isPeer reports whether the caller has the address of a configured peer. A loopback address never counts, because
// such a caller has already failed the rules for local callers.
func (s *Set) isPeer(caller netip.Addr) bool {
	if caller == netip.IPv6Loopback() || caller == netip.AddrFrom4([4]byte{127, 0, 0, 1}) {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, ips := range s.resolved {
		if slices.ContainsFunc(ips, func(ip netip.Addr) bool { return ip.Unmap().WithZone("") == caller }) {
			return true
		}
	}
	return false
}
