package member

import (
	"context"
	"errors"
	"time"

	"github.com/kvcluster/kvcluster/cluster/control"
)

const (
	// handOverTimeout bounds the search for another leader.
	handOverTimeout = 2 * time.Second
	// FarewellTimeout is how long gossip may take to tell somebody that a process ends. Without that the
	// others find out by themselves.
	FarewellTimeout = time.Second
)

// drain fails readiness and hands this node's duties over while all its parts still run.
func (m *Member) drain() {
	m.draining.Store(true)
	if m.cfg.DrainTimeout <= 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), m.cfg.DrainTimeout)
	defer cancel()
	start := time.Now()
	switch err := m.control.Drain(ctx, start.Add(m.cfg.DrainDelay)); {
	case err == nil:
		m.log.Info("drained", "took", time.Since(start).Round(time.Millisecond))
	case errors.Is(err, control.ErrNoSuccessor):
		m.log.Info("shutting down without a drain", "reason", err)
	default:
		m.log.Warn("shutting down before the drain is complete; consider a longer --drain-timeout", "error", err)
	}
}

// handOver follows the drain, while the process still answers: the others
// need not elect anybody before they can take over what it does.
func (m *Member) handOver() error {
	ctx, cancel := context.WithTimeout(context.Background(), handOverTimeout)
	defer cancel()
	m.control.HandOver(ctx)
	return nil
}

// depart is called when this node reads no sources any more and still owns. The others must
// know before the snapshot is written, which takes seconds: until somebody else reads the sources, answers
// lack what their engines drop, and are partial.
func (m *Member) depart() {
	if err := m.deps.Gossip.Leave(FarewellTimeout); err != nil {
		m.log.Warn("the others may take seconds to notice that this node ends", "error", err)
	}
	m.saveLast()
}
