package member

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/link"
)

// Ready reports whether clients should send queries to this node. It is false during a drain or
// leave, and after the start until responses are complete.
func (m *Member) Ready() (ok bool, reason, detail string) { return m.health.Ready() }

// Stalled names the lane or event loop that makes no progress, or returns "".
func (m *Member) Stalled() string { return m.watchdog.Stalled() }

// DiskFull reports whether this node cannot append to the Raft log for lack of disk space.
func (m *Member) DiskFull() bool { return m.raft.Full() }

// DiskStalled reports whether a write of the Raft log makes no progress.
func (m *Member) DiskStalled() bool { return m.raft.DiskStalled() }

// Isolation returns Isolated, NoQuorum or "", and the cause as a sentence. Only an impaired
// node makes RPCs for it.
func (m *Member) Isolation() (reason, detail string) { return m.health.Isolation() }

// CutLinks returns the broken links that this member and the members it reaches report, sorted.
func (m *Member) CutLinks() []CutLink { return m.health.BrokenLinks() }

// Reasons of Member.Ready, besides those of package search.
const (
	NotReadyDraining    = "draining"
	NotReadyCatchingUp  = "catching_up"
	NotReadyStalled     = "stalled"
	NotReadyDiskFull    = "disk_full"
	NotReadyDiskStalled = "disk_stalled"
	NotReadyQuarantined = "quarantined"
)

// maxWarmUp limits the wait for complete responses after the partitions are in sync. The cause of
// incomplete responses may lie on another node, and without a limit no node would become ready.
const maxWarmUp = 15 * time.Second

// readinessDeps holds the dependencies of a readiness. All are required.
type readinessDeps struct {
	ServerID   string // this node's, in Raft
	Peers      *peers.Directory
	Hub        *link.Hub
	Raft       *raftlog.Log
	Search     *search.Search
	Watchdog   *watchdog
	Background *backgroundWork
}

// readiness decides whether clients should use this node. It is safe for concurrent use.
type readiness struct {
	deps     readinessDeps
	draining atomic.Bool
	survey   survey
	warmUp   struct {
		sync.Mutex
		since time.Time // when search first reported ready
		done  bool      // Ready has returned true
	}
}

// newReadiness returns a readiness that responds to the other members' surveys.
func newReadiness(deps readinessDeps) *readiness {
	c := &readiness{deps: deps}
	deps.Peers.Handle(methodConnectivity, c.serveConnectivity)
	return c
}

// Run completes the warm-up even if no readiness probe arrives. A late first probe would
// otherwise mistake an unrelated fault for an incomplete start. It returns when ctx is done.
func (c *readiness) Run(ctx context.Context) error {
	for nextPoll(ctx) {
		if ready, _, _ := c.Ready(); ready {
			break
		}
	}
	<-ctx.Done()
	return nil
}

// BeginDrain makes the node permanently unready.
func (c *readiness) BeginDrain() { c.draining.Store(true) }

// Ready reports whether clients should send queries to this node. It is false during a drain or
// leave, and after the start until responses are complete.
func (c *readiness) Ready() (ok bool, reason, detail string) {
	if reason, detail := c.outOfService(); reason != "" {
		return false, reason, detail
	}
	if ok, reason, detail := c.deps.Search.Ready(); !ok {
		return false, reason, detail
	}
	w := &c.warmUp
	w.Lock()
	defer w.Unlock()
	if w.since.IsZero() {
		w.since = time.Now()
	}
	if !w.done && time.Since(w.since) < maxWarmUp {
		if reason, detail := c.incomplete(); reason != "" {
			return false, reason, detail
		}
	}
	w.done = true
	return true, "", ""
}

// outOfService returns the reason why other nodes would serve better than this one, or empty strings.
func (c *readiness) outOfService() (reason, detail string) {
	self := c.deps.Peers.OwnRecord()
	stalledPart := c.deps.Watchdog.Stalled()
	switch {
	case c.draining.Load():
		return NotReadyDraining, "this node is shutting down"
	case self.Phase == state.Leaving:
		return NotReadyDraining, "this node is leaving the cluster"
	case stalledPart != "":
		return NotReadyStalled, stalledPart + " makes no progress"
	case !self.Quarantine.IsZero():
		return NotReadyQuarantined, "this node is quarantined because of its " + self.Quarantine.Cause
	case c.deps.Raft.DiskStalled() && c.anotherIsHealthy():
		return NotReadyDiskStalled, "the disk makes no progress"
	case c.staleForLackOfSpace() && c.anotherIsHealthy():
		return NotReadyDiskFull, "the disk is full and this node's shard map is behind"
	}
	return "", ""
}

// staleForLackOfSpace is false without a leader, because the other nodes are then stale too.
func (c *readiness) staleForLackOfSpace() bool {
	_, hasLeader := c.deps.Raft.Leader()
	return hasLeader && c.deps.Raft.Full() && !c.deps.Search.Stats().LeaseHeld
}

func (c *readiness) anotherIsHealthy() bool { return c.surveyOthers().Healthy != "" }

// incomplete explains why this node's responses could currently be partial or stale.
func (c *readiness) incomplete() (reason, detail string) {
	if !c.deps.Search.Stats().LeaseHeld {
		return search.NotReadyLease, "no leader has confirmed this node's shard map"
	}
	for _, g := range c.deps.Peers.View().Catalog.Groups() {
		for _, h := range g.Unwhole(catalog.NotYet - 1) {
			return NotReadyCatchingUp, fmt.Sprintf("instance %s rank %d is catching up after reassignment", h.Worker, h.Rank)
		}
	}
	if n := c.deps.Search.UnreadableSlots(); n > 0 {
		return NotReadyCatchingUp, fmt.Sprintf("%d slots are out of sync on this node", n)
	}
	return "", ""
}

// Reasons of Member.Isolation.
const (
	// Isolated means that this node is impaired while other nodes are known to be healthy.
	Isolated = "isolated"
	// NoQuorum means that this node is impaired and knows of no healthy node. It cannot tell
	// whether the others have failed or are only unreachable.
	NoQuorum = "no_quorum"
)

// methodConnectivity has an empty request. Its response is a connectivity in msgpack.
const methodConnectivity = "member.connectivity"

const (
	surveyTimeout = 300 * time.Millisecond
	// surveyTTL bounds the RPCs that unauthenticated readiness probes can cause.
	surveyTTL = 500 * time.Millisecond
)

// CutLink says that member From cannot reach the live member To directly.
type CutLink struct {
	From string `msgpack:"From"`
	To   string `msgpack:"To"`
	Via  string `msgpack:"Via"` // the relay; empty if there is none
}

// connectivity is what one or several members report about themselves.
type connectivity struct {
	Healthy string    `msgpack:"Healthy"` // the name of one that is not impaired, if any
	Broken  []CutLink `msgpack:"Cuts"`
}

// survey caches the connectivity of the other members. The embedded mutex guards its fields.
type survey struct {
	sync.Mutex
	at     time.Time    // when the latest survey began
	result connectivity // result of the latest finished survey
}

// impairment explains why this node's responses are marked although its partitions are in sync.
func (c *readiness) impairment() (why string, stuck bool) {
	if self := c.deps.Peers.OwnRecord(); self.Stuck != "" {
		return "the leader has marked this node as stuck: " + self.Stuck, true
	}
	if held, _ := c.deps.Search.Lease(); !held {
		return "no leader confirms this node's shard map", false
	}
	return "", false
}

// Isolation returns Isolated, NoQuorum or "", and the cause as a sentence. Only an impaired
// node makes RPCs for it.
func (c *readiness) Isolation() (reason, detail string) {
	why, stuck := c.impairment()
	if why == "" {
		return "", ""
	}
	// Only a leader that most members respond to marks a node as stuck.
	leader, hasLeader := c.deps.Raft.Leader()
	if stuck && hasLeader && string(leader) != c.deps.ServerID {
		return Isolated, why
	}
	if healthy := c.surveyOthers().Healthy; healthy != "" {
		return Isolated, why + ", while " + healthy + " is healthy"
	}
	return NoQuorum, why
}

// BrokenLinks returns the broken links that this member and the members it reaches report, sorted.
func (c *readiness) BrokenLinks() []CutLink {
	broken := append(c.ownBrokenLinks(), c.surveyOthers().Broken...)
	slices.SortFunc(broken, func(a, b CutLink) int {
		return cmp.Or(cmp.Compare(a.From, b.From), cmp.Compare(a.To, b.To))
	})
	return broken
}

func (c *readiness) ownBrokenLinks() (broken []CutLink) {
	v := c.deps.Peers.View()
	for name, stats := range c.deps.Hub.PeerStats() {
		_, isMember := v.Member(name)
		if stats.Cut && isMember && c.deps.Hub.CutLasts(name, c.deps.Peers.AliveFor(name)) {
			broken = append(broken, CutLink{From: c.deps.Peers.Self(), To: name, Via: stats.Relay})
		}
	}
	return broken
}

func (c *readiness) serveConnectivity(context.Context, string, []byte) ([]byte, error) {
	own := connectivity{Broken: c.ownBrokenLinks()}
	if why, _ := c.impairment(); why == "" && !c.draining.Load() {
		own.Healthy = c.deps.Peers.Self()
	}
	return msgpack.Marshal(own)
}

// surveyOthers returns a recent result of askOthers.
func (c *readiness) surveyOthers() connectivity {
	s := &c.survey
	s.Lock()
	if time.Since(s.at) < surveyTTL {
		defer s.Unlock()
		return s.result
	}
	s.at = time.Now() // concurrent callers use the previous result instead of waiting
	s.Unlock()

	result := c.askOthers()
	s.Lock()
	defer s.Unlock()
	s.result = result
	return result
}

// askOthers merges the responses of the live members that respond in time.
func (c *readiness) askOthers() (all connectivity) {
	ctx, cancel := context.WithTimeout(c.deps.Background.Context(), surveyTimeout)
	defer cancel()
	var live []string
	for _, m := range c.deps.Peers.Others() {
		if c.deps.Peers.Alive(m.Name) {
			live = append(live, m.Name)
		}
	}
	responses := peers.AskAll(live, func(name string) (response connectivity, err error) {
		raw, err := c.deps.Peers.Call(ctx, name, methodConnectivity, nil)
		if err == nil {
			err = state.Unmarshal(raw, &response)
		}
		return response, err
	})
	for _, name := range live {
		all.Healthy = cmp.Or(all.Healthy, responses[name].Healthy)
		all.Broken = append(all.Broken, responses[name].Broken...)
	}
	return all
}
