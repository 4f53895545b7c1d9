package diagnose

import (
	"time"

	"github.com/kvcluster/kvcluster/indexer/losses"
)

// drops is the part of a History that concerns memory limits.
type drops struct {
	// Lacking estimates the dropped blocks that the engine still holds, as of the latest ShareDrops.
	Lacking    uint64
	uncounted  uint64    // the part of Lacking that the slot's translator has not counted
	restoredAt time.Time // when a dump last brought all dropped blocks back
}

// ShareDrops tells the table of the rank's dropped blocks. A rank without any continues its previous ingest node's report.
func (r *Rank) ShareDrops(table *losses.Table, id losses.Rank, now time.Time) {
	if r.ShedAt.IsZero() {
		known := table.LatestDrop(id, losses.Drop{At: r.restoredAt}, now)
		if known.Blocks > 0 && known.At.After(r.restoredAt) {
			r.ShedAt = known.At
			r.uncounted = known.Blocks
		}
	}
	if now.Sub(r.ShedAt) >= ReportedFor {
		r.Lacking = 0
		r.uncounted = 0
		return
	}
	r.Lacking = r.uncounted
	if r.Tr != nil {
		r.Lacking += r.Tr.Stats().Lacking
	}
	table.LatestDrop(id, losses.Drop{At: r.ShedAt, Blocks: max(1, r.Lacking)}, now)
}

// NoteLoaded records that the slot has loaded a dump of that many blocks. The report ends if it lacks none of them.
func (r *Rank) NoteLoaded(blocks uint64, now time.Time) {
	if r.Lacks {
		s := r.Tr.Stats()
		r.uncounted = blocks - min(blocks, s.Mapped+s.Lacking)
	} else if !r.ShedAt.IsZero() {
		r.ShedAt = time.Time{}
		r.restoredAt = now
	}
}
