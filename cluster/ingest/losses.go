package ingest

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/losses"
)

// LossesSince returns the losses that this node has witnessed or merged after a version, and the current version.
func (m *Manager) LossesSince(version uint64) ([]losses.Loss, uint64) {
	return m.losses.Since(version, time.Now())
}

// MergeLosses adds the result of another node's LossesSince. A rank reports them whenever this node ingests it.
func (m *Manager) MergeLosses(list []losses.Loss) {
	changed := m.losses.Merge(list, time.Now())
	if len(changed) == 0 {
		return
	}
	for _, l := range m.loops {
		l.tl.Post(func() {
			for _, id := range changed {
				if s := l.sources[id]; s != nil {
					s.markDirty()
				}
			}
		})
	}
}
