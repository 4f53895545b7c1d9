package health

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/member/internal/tasks"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/link"
)

// Reasons of Checker.Ready, besides those of package search.
const (
	Draining    = "draining"
	CatchingUp  = "catching_up"
	Stalled     = "stalled"
	DiskFull    = "disk_full"
	DiskStalled = "disk_stalled"
	Quarantined = "quarantined"
)

// maxWarmUp limits the wait for complete responses after the partitions are in sync. The cause of
// incomplete responses may lie on another node, and without a limit no node would become ready.
const maxWarmUp = 15 * time.Second

// Deps holds the dependencies of a Checker. All are required.
type Deps struct {
	ServerID   string // this node's, in Raft
	Peers      *peers.Directory
	Hub        *link.Hub
	Raft       *raftlog.Log
	Search     *search.Search
	Watchdog   *Watchdog
	Background *tasks.Background
}

// Checker decides whether clients should use this node. It is safe for concurrent use.
type Checker struct {
	deps     Deps
	draining atomic.Bool
	survey   survey
	warmUp   struct {
		sync.Mutex
		since time.Time // when search first reported ready
		done  bool      // Ready has returned true
	}
}

// NewChecker returns a Checker that responds to the other members' surveys.
func NewChecker(deps Deps) *Checker {
	c := &Checker{deps: deps}
	deps.Peers.Handle(methodConnectivity, c.serveConnectivity)
	return c
}

// Run completes the warm-up even if no readiness probe arrives. A late first probe would
// otherwise mistake an unrelated fault for an incomplete start. It returns when ctx is done.
func (c *Checker) Run(ctx context.Context) error {
	for tasks.NextPoll(ctx) {
		if ready, _, _ := c.Ready(); ready {
			break
		}
	}
	<-ctx.Done()
	return nil
}

// BeginDrain makes the node permanently unready.
func (c *Checker) BeginDrain() { c.draining.Store(true) }

// Ready reports whether clients should send queries to this node. It is false during a drain or
// leave, and after the start until responses are complete.
func (c *Checker) Ready() (ok bool, reason, detail string) {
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
func (c *Checker) outOfService() (reason, detail string) {
	self := c.deps.Peers.OwnRecord()
	stalledPart := c.deps.Watchdog.Stalled()
	switch {
	case c.draining.Load():
		return Draining, "this node is shutting down"
	case self.Phase == state.Leaving:
		return Draining, "this node is leaving the cluster"
	case stalledPart != "":
		return Stalled, stalledPart + " makes no progress"
	case !self.Quarantine.IsZero():
		return Quarantined, "this node is quarantined because of its " + self.Quarantine.Cause
	case c.deps.Raft.DiskStalled() && c.anotherIsHealthy():
		return DiskStalled, "the disk makes no progress"
	case c.staleForLackOfSpace() && c.anotherIsHealthy():
		return DiskFull, "the disk is full and this node's shard map is behind"
	}
	return "", ""
}

// staleForLackOfSpace is false without a leader, because the other nodes are then stale too.
func (c *Checker) staleForLackOfSpace() bool {
	_, hasLeader := c.deps.Raft.Leader()
	return hasLeader && c.deps.Raft.Full() && !c.deps.Search.Stats().LeaseHeld
}

func (c *Checker) anotherIsHealthy() bool { return c.surveyOthers().Healthy != "" }

// incomplete explains why this node's responses could currently be partial or stale.
func (c *Checker) incomplete() (reason, detail string) {
	if !c.deps.Search.Stats().LeaseHeld {
		return search.NotReadyLease, "no leader has confirmed this node's shard map"
	}
	for _, g := range c.deps.Peers.View().Catalog.Groups() {
		for _, h := range g.Unwhole(catalog.NotYet - 1) {
			return CatchingUp, fmt.Sprintf("instance %s rank %d is catching up after reassignment", h.Worker, h.Rank)
		}
	}
	if n := c.deps.Search.UnreadableSlots(); n > 0 {
		return CatchingUp, fmt.Sprintf("%d slots are out of sync on this node", n)
	}
	return "", ""
}
