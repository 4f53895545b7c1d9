// Package losses records when each rank of the cluster last lost blocks. Nodes merge each other's tables, so
// that the next ingest node of a rank reports a loss that it did not witness. The table dates the problems in the status.
// Whether scores are still affected is a doubt, which the catalog has.
package losses

import (
	"maps"
	"sync"
	"time"
)

// ReportedFor is how long a loss is reported.
const ReportedFor = 10 * time.Minute

// sameLoss is the distance within which a merged loss is taken for the known one. Each transfer makes a loss seem
// younger by the network's delay, so echoes would otherwise renew it forever.
const sameLoss = 5 * time.Second

// Rank identifies a rank. Source IDs are never reused.
type Rank struct {
	Source uint64 `msgpack:"Source"`
	Number uint32 `msgpack:"Number"`
	// Drops selects the rank's entry for a Drop.
	Drops bool `msgpack:"Drops,omitempty"`
}

// Loss is an entry as it is sent to another node.
type Loss struct {
	Rank   Rank          `msgpack:"Rank"`
	Age    time.Duration `msgpack:"Age"`              // when it was sent; clocks need not agree
	Blocks uint64        `msgpack:"Blocks,omitempty"` // see Drop
}

type entry struct {
	at      time.Time // on this node's clock
	version uint64    // of the table, when the entry was stored
	blocks  uint64    // see Drop
}

// Table is safe for concurrent use. The zero value is empty.
type Table struct {
	mu      sync.Mutex
	entries map[Rank]entry
	version uint64    // counts the stored entries
	swept   time.Time // when expired entries were last deleted
}

// Latest records that a rank lost blocks at the given time, which may be zero, and returns its latest known loss.
func (t *Table) Latest(r Rank, at, now time.Time) time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	old := t.entries[r]
	if !at.After(old.at) {
		return old.at
	}
	t.store(r, at, 0, now)
	return at
}

// Merge adds another node's losses, and returns the sources of those that are new.
func (t *Table) Merge(list []Loss, now time.Time) (sources []uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, l := range list {
		if at := now.Add(-max(l.Age, 0)); at.Sub(t.entries[l.Rank].at) > sameLoss {
			t.store(l.Rank, at, l.Blocks, now)
			sources = append(sources, l.Rank.Source)
		}
	}
	return sources
}

func (t *Table) store(r Rank, at time.Time, blocks uint64, now time.Time) {
	if now.Sub(at) >= ReportedFor {
		return
	}
	if t.entries == nil {
		t.entries = map[Rank]entry{}
	}
	if now.Sub(t.swept) >= ReportedFor {
		maps.DeleteFunc(t.entries, func(_ Rank, e entry) bool { return now.Sub(e.at) >= ReportedFor })
		t.swept = now
	}
	t.version++
	t.entries[r] = entry{at, t.version, blocks}
}

// Since returns the unexpired losses that were stored after a version of the table, and its current version.
func (t *Table) Since(version uint64, now time.Time) (list []Loss, current uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if version == t.version {
		return nil, version
	}
	for r, e := range t.entries {
		if age := now.Sub(e.at); e.version > version && age < ReportedFor {
			list = append(list, Loss{r, age, e.blocks})
		}
	}
	return list, t.version
}
