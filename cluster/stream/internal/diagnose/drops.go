package diagnose

import (
	"time"

	"github.com/kvcluster/kvcluster/indexer/losses"
)

// drops is the part of a History that records the blocks that a memory limit has dropped.
type drops struct {
	// Lacking estimates the dropped blocks that the engine still holds, as of the latest ShareDrops.
	Lacking    uint64
	uncounted  uint64    // the part of Lacking that the translator cannot know, such as a previous ingest node's drops
	restoredAt time.Time // when a dump last brought all dropped blocks back
}

// ShareDrops updates Lacking, and records it in the table that the nodes exchange. If the rank has dropped nothing on
// this node, it first takes over the table's entry, so that the report of a previous ingest node continues.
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

// NoteLoaded is called when the slot has loaded a dump of the given number of blocks. If all of them were loaded, the
// report of dropped blocks ends. Otherwise the dump's size corrects the estimate of the lacking ones.
func (r *Rank) NoteLoaded(blocks uint64, now time.Time) {
	if r.Lacks {
		s := r.Tr.Stats()
		r.uncounted = blocks - min(blocks, s.Mapped+s.Lacking)
	} else if !r.ShedAt.IsZero() {
		r.ShedAt = time.Time{}
		r.restoredAt = now
	}
}
