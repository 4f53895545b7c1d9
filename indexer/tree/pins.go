package tree

import (
	"sync"
	"sync/atomic"
	"time"
)

// pin announces which lane one reader is reading, and since which epoch. The word is epoch (48) | lane (16),
// or 0 between queries. Only the reader writes it, except that a lane may replace it with revoked. The padding
// gives the word its own cache line.
type pin struct {
	_    [64]byte
	word atomic.Uint64
	_    [56]byte
}

const (
	epochBits = 48
	revoked   = ^uint64(0)
)

// pinSet holds the pins of all readers of an index. It is safe for concurrent use.
type pinSet struct {
	all atomic.Pointer[[]*pin] // copy-on-write: replaced under mu, loaded by lanes without it
	mu  struct {
		sync.Mutex
		free []*pin                  // pins of closed readers, for reuse
		seen map[*pin]pinObservation // maintained by age
	}
}

// pinObservation is the value of a pin and the time at which age first saw that value.
type pinObservation struct {
	word  uint64
	since time.Time
}

func newPinSet() *pinSet {
	s := &pinSet{}
	s.all.Store(new([]*pin))
	s.mu.seen = map[*pin]pinObservation{}
	return s
}

// take returns an unused pin for a new reader.
func (s *pinSet) take() *pin {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := len(s.mu.free); n > 0 {
		p := s.mu.free[n-1]
		s.mu.free = s.mu.free[:n-1]
		return p
	}
	p := new(pin)
	next := append(append([]*pin{}, *s.all.Load()...), p)
	s.all.Store(&next)
	return p
}

func (s *pinSet) put(p *pin) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.free = append(s.mu.free, p)
}

// oldest returns the lowest epoch that a reader has pinned in the lane, or now if none is lower.
func (s *pinSet) oldest(lane, now uint64) uint64 {
	for _, p := range *s.all.Load() {
		if w := p.word.Load(); w != 0 && w != revoked && w>>epochBits == lane {
			now = min(now, w&(1<<epochBits-1))
		}
	}
	return now
}

// revoke revokes all pins in the lane with an epoch before now, and returns their number.
func (s *pinSet) revoke(lane, now uint64) (n uint64) {
	for _, p := range *s.all.Load() {
		if w := p.word.Load(); w != 0 && w != revoked && w>>epochBits == lane && w&(1<<epochBits-1) < now {
			if p.word.CompareAndSwap(w, revoked) {
				n++
			}
		}
	}
	return n
}

// age returns how long the oldest pin has been held. It measures from the first call of age that saw the pin, so
// that readers need not read the clock.
func (s *pinSet) age(now time.Time) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	longest := time.Duration(0)
	for _, p := range *s.all.Load() {
		w := p.word.Load()
		seen := s.mu.seen[p]
		if w == 0 || w == revoked || seen.word != w {
			s.mu.seen[p] = pinObservation{w, now}
			continue
		}
		longest = max(longest, now.Sub(seen.since))
	}
	return longest
}
