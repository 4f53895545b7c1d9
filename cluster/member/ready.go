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

// maxWarmUp bounds the wait for complete responses after the partitions are in sync. Their cause
// may be elsewhere, and then no node would ever become ready.
const maxWarmUp = 15 * time.Second

// warmUp is the progress of a process towards its first readiness.
type warmUp struct {
	sync.Mutex
	since time.Time
	done  bool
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

// unreached names the members for which a takeover would wait because no link to their present process
// is open. Until the snapshot is loaded and the log is followed, it names this node. It does not block.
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

// watchWarmUp ends the warm-up on a node that nothing probes. Its first probe would otherwise
// take a later fault for an incomplete start.
func (m *Member) watchWarmUp(ctx context.Context) error {
	for ready := false; !ready && m.wait(ctx, untilNextPoll()); {
		ready, _, _ = m.Ready()
	}
	<-ctx.Done()
	return nil
}

// incomplete says why a response of this node could be partial or stale now.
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
