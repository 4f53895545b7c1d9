package losses

import "time"

// Drop says that a memory limit has left a rank without about Blocks blocks. 0 means that they have returned.
type Drop struct {
	At     time.Time
	Blocks uint64
}

// dropEvery limits how often a rank that keeps dropping changes the table, which goes to every node.
const dropEvery = 2 * sameLoss

// LatestDrop records a rank's drop, which may be zero, and returns the table's entry.
func (t *Table) LatestDrop(r Rank, d Drop, now time.Time) Drop {
	t.mu.Lock()
	defer t.mu.Unlock()
	r.Drops = true
	old := t.entries[r]
	if d.At.After(old.at) && now.Sub(d.At) < ReportedFor {
		if continues := d.Blocks > 0 && old.blocks > 0; !continues {
			t.store(r, d.At, d.Blocks, now)
		} else if due := old.at.Add(dropEvery); !now.Before(due) {
			t.store(r, due.Add(max(0, d.At.Sub(due))), d.Blocks, now) // Merge would ignore an earlier time
		}
	}
	latest := t.entries[r]
	return Drop{latest.at, latest.blocks}
}
