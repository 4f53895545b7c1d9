package sim

import (
	"fmt"
	"hash/maphash"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// ledger checks that the shard map is linearizable. A black-box checker would have to search for an order
// that explains the history, and could time out. Here the Raft log gives the order, because every command
// and every read has a log index. It is therefore sufficient to check three properties:
//
//   - The order respects real time. A command's index is above every index known at its start, and a
//     read's index is not below any.
//   - A map index identifies the same shard map on every node and at all times.
//   - A command that got a response is in the log at the reported index, with the result that replaying
//     the log gives (see record). A command without a response may or may not be in the log.
//
// Each event is checked once, when it happens. The checking methods return a problem, or "" if there is
// none. All methods are safe for concurrent use.
type ledger struct {
	seed maphash.Seed
	mu   struct {
		sync.Mutex
		latest uint64                  // the highest log index known to be committed
		maps   []seenIndex             // map indexes that were the newest when first seen, ascending
		shown  map[uint64]firstSeenMap // by map index
		asked  []*command              // all submitted commands
		reads  int                     // number of checked reads
		aged   int                     // number of checked age claims for outdated shard maps
	}
}

// seenIndex is when a map index was first seen.
type seenIndex struct {
	index uint64
	at    time.Time
}

// firstSeenMap is the digest of a shard map and the node that showed it first.
type firstSeenMap struct {
	digest uint64
	at     string
}

func newLedger() *ledger {
	l := &ledger{seed: maphash.MakeSeed()}
	l.mu.shown = map[uint64]firstSeenMap{}
	return l
}

// committed returns the highest log index known to be committed. A read calls it before it starts.
func (l *ledger) committed() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.latest
}

// read checks that a read index is not below known, the result of committed before the read.
func (l *ledger) read(at string, known, index uint64) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.reads++
	l.mu.latest = max(l.mu.latest, index)
	if index < known {
		return fmt.Sprintf("order: a read at %s has log index %d, although %d was known before it was asked for", at, index, known)
	}
	return ""
}

// checkMap records a node's shard map and checks it against earlier ones with the same index.
func (l *ledger) checkMap(at string, v *state.View) string {
	digest := l.digest(v)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.latest = max(l.mu.latest, v.Index)
	if n := len(l.mu.maps); n == 0 || l.mu.maps[n-1].index < v.Index {
		l.mu.maps = append(l.mu.maps, seenIndex{v.Index, time.Now()})
	}
	first, known := l.mu.shown[v.Index]
	if !known {
		l.mu.shown[v.Index] = firstSeenMap{digest, at}
	} else if first.digest != digest {
		return fmt.Sprintf("order: the map with index %d is another one at %s than it was at %s", v.Index, at, first.at)
	}
	return ""
}

// checkMapAge checks a node's claim that its shard map with the given index is at most age old.
func (l *ledger) checkMapAge(at string, index uint64, age time.Duration) string {
	l.mu.Lock()
	l.mu.aged++
	l.mu.Unlock()
	if later, since := l.after(index); since > age {
		return fmt.Sprintf("order: %s vouches that its map, index %d, is at most %v old; index %d has been known for %v", at, index, age, later, since)
	}
	return ""
}

// count adds the numbers of checked events to c.
func (l *ledger) count(c *Counts) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c.Reads, c.Vouched = c.Reads+l.mu.reads, c.Vouched+l.mu.aged
	for _, a := range l.mu.asked {
		if a.responded {
			c.Decided++
		} else {
			c.Undecided++
		}
	}
}

// after returns the first observed map index above index, and for how long it has been known. It returns
// zeros if there is none.
func (l *ledger) after(index uint64) (later uint64, known time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	i, _ := slices.BinarySearchFunc(l.mu.maps, index+1, func(s seenIndex, index uint64) int { return int(s.index) - int(index) })
	if i == len(l.mu.maps) {
		return 0, 0
	}
	return l.mu.maps[i].index, time.Since(l.mu.maps[i].at)
}
