package member

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// Reasons of Ready, besides those of package search.
const (
	NotReadyDraining   = "draining"
	NotReadyCatchingUp = "catching_up"
)

// maxWarmUp limits the wait for complete responses after the partitions are in sync. The cause of
// incomplete responses may lie on another node, and without a limit no node would become ready.
const maxWarmUp = 15 * time.Second

// warmUp tracks a process until it first becomes ready. The embedded mutex guards its fields.
type warmUp struct {
	sync.Mutex
	since time.Time // when search first reported ready
	done  bool      // Ready has returned true
}

// Ready reports whether clients should send queries to this node. It is false during a drain or
// leave, and after the start until responses are complete.
func (m *Member) Ready() (ok bool, reason, detail string) {
	v := m.control.View()
	switch self, _ := v.Member(m.cfg.Self.Name); {
	case m.draining.Load():
		return false, NotReadyDraining, "this node is shutting down"
	case self.Phase == state.Leaving:
		return false, NotReadyDraining, "this node is leaving the cluster"
	}
	if reason, detail = m.impaired(); reason != "" {
		return false, reason, detail
	}
	if ok, reason, detail = m.search.Ready(); !ok {
		return ok, reason, detail
	}
	w := &m.warmUp
	w.Lock()
	defer w.Unlock()
	if w.since.IsZero() {
		w.since = time.Now()
	}
	if !w.done && time.Since(w.since) < maxWarmUp {
		if reason, detail = m.incomplete(v); reason != "" {
			return false, reason, detail
		}
	}
	w.done = true
	return true, "", ""
}

// unreached names the members that a failover would wait for, because no link to their current process
// is open. Until startup has restored the snapshot and subscribed to the log, it names this node. It
// does not block.
func (m *Member) unreached() (names []string) {
	if m.fenced.Load() == 0 {
		return []string{m.cfg.Self.Name}
	}
	peers := m.deps.Gossip.Peers()
	for _, x := range m.control.View().Members {
		awaited := m.seemsAlive(x.Name) || time.Since(m.began) < absentWait
		restarted := slices.ContainsFunc(peers, func(p gossip.Peer) bool { return p.Alive && p.ServerID == x.ServerID && p.Boot != x.Boot })
		if x.Name != m.cfg.Self.Name && awaited && (restarted || m.fanout.RespondingBoot(x.Name) != x.Boot) {
			names = append(names, x.Name)
		}
	}
	return names
}

// watchWarmUp completes the warm-up even if no readiness probe arrives. A late first probe would
// otherwise mistake an unrelated fault for an incomplete start.
func (m *Member) watchWarmUp(ctx context.Context) error {
	for ready := false; !ready && m.wait(ctx, untilNextPoll()); {
		ready, _, _ = m.Ready()
	}
	<-ctx.Done()
	return nil
}

// incomplete explains why this node's responses could currently be partial or stale.
func (m *Member) incomplete(v *state.View) (reason, detail string) {
	if !m.search.Stats().LeaseHeld {
		return search.NotReadyLease, "no leader has confirmed this node's shard map"
	}
	for _, s := range v.Catalog.Sources() {
		for _, r := range s.Ranks {
			if r.Filling {
				return NotReadyCatchingUp, fmt.Sprintf("instance %s rank %d is catching up after reassignment", s.Instance, r.Rank)
			}
		}
	}
	if n := m.search.UnreadableSlots(); n > 0 {
		return NotReadyCatchingUp, fmt.Sprintf("%d slots are out of sync on this node", n)
	}
	return "", ""
}
