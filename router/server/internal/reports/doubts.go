package reports

import (
	"maps"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// A rank has a doubt while the latest report of some router gives it. Every node gets all reports, so their responses
// agree without Raft.

// reportable has the doubts that routers report, the most telling first. Those without a bit leave the scores right.
var reportable = [...]struct {
	name string
	bit  catalog.Doubts
}{
	{api.DoubtAsleep, catalog.DoubtAsleep},
	{api.DoubtAdapterUnproved, catalog.DoubtAdapterUnproved},
	{api.DoubtPoolUnused, 0},
	{api.DoubtSilentTier, catalog.DoubtSilentTier},
	{api.DoubtPullsFail, 0},
}

// doubtCounts has the number of a rank's rows with each doubt of reportable.
type doubtCounts [len(reportable)]int

// knownDoubt returns "" for the doubt of a later release. The result keeps no report in memory.
func knownDoubt(doubt string) string {
	for _, known := range reportable {
		if known.name == doubt {
			return known.name
		}
	}
	return ""
}

// countDoubt adds a row's doubt to its rank, or subtracts it.
func (t *Table) countDoubt(w row, delta int) {
	k := w.rank
	var bits catalog.Doubts
	for i, known := range reportable {
		if known.name == w.doubt {
			k.doubts[i] += delta
		}
		if k.doubts[i] > 0 {
			bits |= known.bit
		}
	}
	if bits == 0 {
		delete(t.doubted, k)
	} else {
		t.doubted[k] = bits
	}
}

func (k *rank) doubt() string {
	for i, known := range reportable {
		if k.doubts[i] > 0 {
			return known.name
		}
	}
	return ""
}

// Doubts returns the doubts about scores that follow from the reports, or nil. It takes no lock.
func (t *Table) Doubts() *catalog.Uncommitted { return t.doubts.Load() }

// publishDoubts replaces the result of Doubts only if it has changed, because queries cache what they derive.
func (t *Table) publishDoubts() {
	if len(t.doubted) == 0 {
		t.doubts.Store(nil)
		return
	}
	all := make(map[string]catalog.Doubts, len(t.doubted))
	for k, bits := range t.doubted {
		all[k.instance] |= bits
	}
	if old := t.doubts.Load(); old == nil || !maps.Equal(old.ByWorker, all) {
		t.doubts.Store(&catalog.Uncommitted{ByWorker: all})
	}
}
