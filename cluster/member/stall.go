package member

import (
	"context"
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// Reasons of Ready for a node that cannot keep its data current.
const (
	NotReadyStalled     = "stalled"
	NotReadyDiskFull    = "disk_full"
	NotReadyDiskStalled = "disk_stalled"
	NotReadyQuarantined = "quarantined"
)

// Stalled names the lane or event loop that makes no progress, or returns "".
func (m *Member) Stalled() string {
	if part := m.stalled.Load(); part != nil {
		return *part
	}
	return ""
}

// DiskFull reports whether this node cannot append to the Raft log for lack of disk space.
func (m *Member) DiskFull() bool { return m.raft.Full() }

// DiskStalled reports whether a write of the Raft log makes no progress.
func (m *Member) DiskStalled() bool { return m.raft.DiskStalled() }

// watchProgress makes a stalled node behave like an unresponsive one until it makes progress again.
func (m *Member) watchProgress(ctx context.Context) error {
	defer m.setStalled("")
	w := newWatchdog(m.index, m.node.Ingest())
	for last := time.Now(); m.wait(ctx, untilNextPoll()); last = time.Now() {
		part := w.poll(time.Since(last))
		switch was := m.Stalled(); {
		case part == was:
			continue
		case part == "":
			m.log.Info("the index makes progress again", "was_stalled", was)
		default:
			m.log.Warn("the index makes no progress; this node's replicas and streams are out of service until it does", "stalled", part)
		}
		m.setStalled(part)
	}
	return nil
}

func untilNextPoll() time.Duration { return transport.UntilNextRound(time.Now(), watchEvery) }

func (m *Member) setStalled(part string) {
	stalled := part != ""
	if stalled {
		m.stalledSince.CompareAndSwap(nil, new(time.Now()))
	} else {
		m.stalledSince.Store(nil)
	}
	m.owner.Suspend(stalled)
	m.hub.Suspend(stalled) // other owners stop trusting this node's streams, and stop waiting for it
	m.raft.SetUnfit(stalled)
	m.stalled.Store(&part)
}

// impaired returns the reason why other nodes would serve better than this one, or empty strings.
func (m *Member) impaired() (reason, detail string) {
	if part := m.Stalled(); part != "" {
		return NotReadyStalled, part + " makes no progress"
	}
	if self, _ := m.control.View().Member(m.cfg.Self.Name); !self.Quarantine.IsZero() {
		return NotReadyQuarantined, "this node is quarantined because of its " + self.Quarantine.Cause
	}
	if m.DiskStalled() && m.surveyOthers().Healthy != "" {
		return NotReadyDiskStalled, "the disk makes no progress"
	}
	// The other nodes are stale too if there is no leader, or if too many disks are full for it to commit.
	if _, led := m.raft.Leader(); led && m.DiskFull() && !m.search.Stats().LeaseHeld && m.surveyOthers().Healthy != "" {
		return NotReadyDiskFull, "the disk is full and this node's shard map is behind"
	}
	return "", ""
}
