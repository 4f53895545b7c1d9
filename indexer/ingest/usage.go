package ingest

import (
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// DropCause is the reason why a store was not indexed.
type DropCause uint8

// The causes. The first four after Usable are those of skipped events.
const (
	Usable DropCause = iota
	DropMalformed
	DropTokenCount
	DropUnknownMedium
	DropUnknownBackend
	DropWrongSize
	DropContradiction
	DropUnknownNamespace // a lower tier omits the salt or adapter that the device has named
	DropUnknownParent
	DropUnknownHashes // a lower tier sends no tokens, and the device has not stored its hashes
)

const (
	// MinDropped is the number of dropped stores below which a majority proves nothing.
	MinDropped = 3
	// usageWindow is the number of stores at which a tier's counts are halved.
	usageWindow = 1 << 10
	// usageRecovery is the time without a drop after which a usable store shows that the cause has ended.
	usageRecovery = time.Minute
)

// usage counts the recent stores of each tier, because a connector's stores can all be unusable while the device's
// outnumber them. Stores that the index does not need, such as those of other cache groups, are not counted.
// Orphans count as usable while they can wait for healing.
type usage struct {
	stores [indexer.NumTiers]uint32
	drops  *[indexer.NumTiers]Drops // nil until the first one
}

// Drops describes the dropped stores among the recent ones of a tier.
type Drops struct {
	Count uint32
	Cause DropCause // of the latest
	At    time.Time // likewise
}

func (u *usage) use(tier indexer.Tier, now time.Time) {
	if u.drops != nil && u.drops[tier].Count > 0 && now.Sub(u.drops[tier].At) > usageRecovery {
		u.drops[tier] = Drops{}
		u.stores[tier] = 0
	}
	u.add(tier, 1)
}

func (u *usage) drop(tier indexer.Tier, stores uint32, cause DropCause, now time.Time) {
	if u.drops == nil {
		u.drops = new([indexer.NumTiers]Drops)
	}
	u.drops[tier] = Drops{Count: u.drops[tier].Count + stores, Cause: cause, At: now}
	u.add(tier, stores)
}

func (u *usage) add(tier indexer.Tier, stores uint32) {
	u.stores[tier] += stores
	for u.stores[tier] >= usageWindow {
		u.stores[tier] /= 2
		if u.drops != nil {
			u.drops[tier].Count /= 2
		}
	}
}

// MostlyDropped returns the drops of a tier if they are most of its recent stores, with their share in percent.
func (sl *Interpreter) MostlyDropped(tier indexer.Tier) (d Drops, percent uint32, ok bool) {
	u := &sl.usage
	if u.drops == nil {
		return Drops{}, 0, false
	}
	d = u.drops[tier]
	if d.Count < MinDropped || 2*d.Count <= u.stores[tier] {
		return Drops{}, 0, false
	}
	return d, 100 * d.Count / u.stores[tier], true
}
