package reports

import (
	"maps"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// A rank has a doubt while the latest report of some router gives it. Every node gets all reports, so their responses
// agree without Raft.

// knownDoubt returns "" for the doubt of a later release. The result keeps no report in memory.
func knownDoubt(doubt string) string {
	switch doubt {
	case api.DoubtSilentTier:
		return api.DoubtSilentTier
	case api.DoubtPoolUnused:
		return api.DoubtPoolUnused
	}
	return ""
}

// countDoubt adds a row's doubt to its rank, or subtracts it.
func (t *Table) countDoubt(w row, delta int) {
	k := w.rank
	switch w.doubt {
	case api.DoubtPoolUnused:
		k.poolUnused += delta
	case api.DoubtSilentTier:
		k.silentTier += delta
		t.silent[k] = true
		if k.silentTier == 0 {
			delete(t.silent, k)
		}
	}
}

func (k *rank) doubt() string {
	switch {
	case k.poolUnused > 0:
		return api.DoubtPoolUnused
	case k.silentTier > 0:
		return api.DoubtSilentTier
	}
	return ""
}

// Doubts returns the doubts about scores that follow from the reports, or nil. It takes no lock.
func (t *Table) Doubts() *catalog.Uncommitted { return t.doubts.Load() }

// publishDoubts replaces the result of Doubts only if it has changed, because queries cache what they derive.
func (t *Table) publishDoubts() {
	if len(t.silent) == 0 {
		t.doubts.Store(nil)
		return
	}
	all := make(map[string]catalog.Doubts, len(t.silent))
	for k := range t.silent {
		all[k.instance] = catalog.DoubtSilentTier
	}
	if old := t.doubts.Load(); old == nil || !maps.Equal(old.ByWorker, all) {
		t.doubts.Store(&catalog.Uncommitted{ByWorker: all})
	}
}
