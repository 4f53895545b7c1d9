package sim

import (
	"fmt"
	"hash/maphash"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// ledger judges the shard map: it is linearizable. Who sees nothing but calls and answers has to
// search for an order that explains them, and gives up when that takes too long. Here the log
// is the order: every command and every read has an index in it. So it is enough, and all that
// there is to prove, that
//
//   - it goes with real time: what is asked comes behind all that anybody knew before, and a read
//     not before it;
//   - a map index means the same map, at every node and at all times;
//   - commands that were answered are in the log, where the answer says, and have the outcome that
//     the log gives them there (see record). One without an answer may be there or not.
//
// Each event is judged once, when it happens. Methods say what is wrong, or ""; they may be
// called from any goroutine.
type ledger struct {
	seed maphash.Seed
	mu   struct {
		sync.Mutex
		latest uint64             // log index: somebody knows that all up to it is decided
		maps   []seenIndex        // map indexes that were the latest when they were seen
		shown  map[uint64]picture // by map index
		fresh  []*state.View      // those of maps that takeViews has not returned yet
		asked  []*command
		reads  int
		aged   int // maps that were vouched for although there were later ones
	}
}

// seenIndex is when a map index was first seen.
type seenIndex struct {
	index uint64
	at    time.Time
}

// picture is a map as the first node showed it.
type picture struct {
	digest uint64
	at     string
}

func newLedger() *ledger {
	l := &ledger{seed: maphash.MakeSeed()}
	l.mu.shown = map[uint64]picture{}
	return l
}

// called returns what is known at this moment. It begins a command or a read.
func (l *ledger) called() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.latest
}

// read judges a log index that is said to be as new as the call.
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

// shows judges the map that a node has.
func (l *ledger) shows(at string, v *state.View) string {
	digest := l.digest(v)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.latest = max(l.mu.latest, v.Index)
	if n := len(l.mu.maps); n == 0 || l.mu.maps[n-1].index < v.Index {
		l.mu.maps = append(l.mu.maps, seenIndex{v.Index, time.Now()})
		l.mu.fresh = append(l.mu.fresh, v)
	}
	first, known := l.mu.shown[v.Index]
	if !known {
		l.mu.shown[v.Index] = picture{digest, at}
	} else if first.digest != digest {
		return fmt.Sprintf("order: the map with index %d is another one at %s than it was at %s", v.Index, at, first.at)
	}
	return ""
}

// takeViews returns the views that have appeared since its last call, in order.
func (l *ledger) takeViews() (views []*state.View) {
	l.mu.Lock()
	defer l.mu.Unlock()
	views, l.mu.fresh = l.mu.fresh, nil
	return views
}

// vouches judges a node that answers by the map with an index, and says that it is at most so old.
func (l *ledger) vouches(at string, index uint64, age time.Duration) string {
	l.mu.Lock()
	l.mu.aged++
	l.mu.Unlock()
	if later, since := l.after(index); since > age {
		return fmt.Sprintf("order: %s vouches that its map, index %d, is at most %v old; index %d has been known for %v", at, index, age, later, since)
	}
	return ""
}

// count adds what was judged.
func (l *ledger) count(c *Counts) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c.Reads, c.Vouched = c.Reads+l.mu.reads, c.Vouched+l.mu.aged
	for _, a := range l.mu.asked {
		if a.answered {
			c.Decided++
		} else {
			c.Undecided++
		}
	}
}

// after returns the first map index that was seen behind another one, and for how long it has
// been known; 0 if there is none.
func (l *ledger) after(index uint64) (later uint64, known time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	i, _ := slices.BinarySearchFunc(l.mu.maps, index+1, func(s seenIndex, index uint64) int { return int(s.index) - int(index) })
	if i == len(l.mu.maps) {
		return 0, 0
	}
	return l.mu.maps[i].index, time.Since(l.mu.maps[i].at)
}
