package member

import (
	"context"
	"errors"
	"time"

	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/internal/buffers"
)

const (
	// leadershipTimeout limits the leadership transfer at shutdown.
	leadershipTimeout = 2 * time.Second
	// cursorsTimeout limits the wait for the event loops to send their cursors at shutdown.
	cursorsTimeout = time.Second
	// FarewellTimeout limits the gossip announcement that a process is exiting. If the announcement
	// fails, the other nodes rely on failure detection.
	FarewellTimeout = time.Second
)

// Leave moves this node's partitions and streams to other nodes, and reports whether the node has been removed
// before ctx ended. The caller should then allow Run time to return control.ErrLeft.
func (m *Member) Leave(ctx context.Context) bool {
	if m.phase.cancelUnannounced() {
		return false
	}
	m.log.Info("leaving the cluster before shutting down")
	if err := m.control.LeaveAtShutdown(ctx); err != nil {
		m.log.Warn("shutting down before this node has left; see --leave-timeout", "error", err)
		return false
	}
	return true
}

// drain fails readiness and hands this node's duties over while all its parts still run.
func (m *Member) drain() {
	m.health.BeginDrain()
	m.sendCursors()
	if m.cfg.DrainTimeout <= 0 {
		return
	}
	ctx, cancel := admission.WhileAdvancing(context.Background(), m.cfg.DrainTimeout, m.drainProgress())
	defer cancel()
	start := time.Now()
	err := m.control.Drain(ctx, start.Add(m.cfg.DrainDelay))
	switch {
	case err == nil:
		m.log.Info("drained", "took", time.Since(start).Round(time.Millisecond))
	case errors.Is(err, control.ErrNoSuccessor):
		m.log.Info("shutting down without a drain", "reason", err)
	default:
		m.log.Warn("shutting down before the drain is complete; check the other nodes, or raise --drain-timeout", "error", err)
	}
}

// sendCursors precedes the drain, because the other nodes may be shutting down too. They write their snapshots as soon
// as they learn that this node is draining.
func (m *Member) sendCursors() {
	ctx, cancel := context.WithTimeout(context.Background(), cursorsTimeout)
	defer cancel()
	if err := m.node.Ingest().SendCursors(ctx); err != nil {
		m.log.Warn("the newest workers may start over if all nodes are shutting down", "error", err)
	}
}

// drainProgress returns a function that reports whether a stream has left this node, or blocks are leaving it.
func (m *Member) drainProgress() func(since time.Time) bool {
	remaining := func() (streams int, moving bool) {
		v := m.control.View()
		self := m.cfg.Self.Name
		streams = v.Workload(self).Sources
		for _, id := range v.Handovers() {
			a := v.Assignment(id)
			if a.Node != self && a.Handover.From == self {
				streams++
			}
			if a.Node == self || a.Handover.From == self {
				moving = moving || a.Handover.Released() && m.pressure.Adopting(a.Node)
			}
		}
		return streams, moving
	}
	fewest, _ := remaining()
	return func(since time.Time) bool {
		streams, moving := remaining()
		moving = moving || streams < fewest
		fewest = min(fewest, streams)
		transfers := &m.admission.Buffers
		return moving || transfers.AdvancedSince(buffers.Dump, since) || transfers.AdvancedSince(buffers.Resync, since)
	}
}

// transferLeadership transfers leadership after the drain, while this process still serves. The other nodes then
// need no election before they take over its work.
func (m *Member) transferLeadership() error {
	ctx, cancel := context.WithTimeout(context.Background(), leadershipTimeout)
	defer cancel()
	m.control.HandOver(ctx)
	return nil
}

// depart runs at shutdown, after ingest has stopped and while the owner still runs. It leaves gossip
// before it writes the final snapshot, which takes seconds. Until this node's remaining streams fail
// over, their evictions are not applied and responses are partial.
func (m *Member) depart() {
	if err := m.gossip.Leave(FarewellTimeout); err != nil {
		m.log.Warn("the others may take seconds to notice that this node ends", "error", err)
	}
	m.snapshots.SaveFinal()
}
