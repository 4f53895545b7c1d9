package misses

import "time"

// maxHistory is how long a block counts as seen.
const maxHistory = time.Hour

// evidence says whether a worker has ever held a block. It concerns the time up to the block's next use.
type evidence uint8

const (
	unfollowed  evidence = iota // it missed, and its prompt was not followed
	sought                      // its prompt was followed, and no read has found it
	foundByRead                 // such a read has found it
	proved                      // it was held at a use, or found after an earlier one
	claimed                     // the history lacks it, but a client says that an engine has computed it
)

// use is the latest use of a sampled block.
type use struct {
	chain, content uint32
	second         uint32 // since the history began
	holders        uint16 // if it was held by few ranks, and else 0
	level          uint8
	superseded     bool
	first          bool // the history had no earlier use
	held           bool
	evidence       evidence
	missing        uint8 // the seconds for which frequent uses have missed it, up to storeSeconds
	candidates     uint8 // as in a sample
}

// history holds a model's sampled blocks in the order of their last use, and so gives their reuse distances.
//
// It keeps the blocks of keptLevel or more, but has seen only those of level or more for its whole length. The two
// differ for maxHistory after the samples have become denser.
type history struct {
	began     time.Time
	level     uint8
	keptLevel uint8
	lowered   time.Time // when keptLevel last fell

	uses     []use
	counts   []int32          // a Fenwick tree over uses, of those that are current and have level or more
	byChain  map[uint32]int32 // the current ones
	contents map[uint32]struct{}

	promptAt time.Time       // of the latest use
	firstIn  map[uint32]bool // the contents that this prompt was the first to have
}

func newHistory(now time.Time) *history {
	return &history{began: now, byChain: map[uint32]int32{}, contents: map[uint32]struct{}{}, firstIn: map[uint32]bool{}}
}

// reuse describes what a history knew of a block.
type reuse struct {
	samePrefix  bool
	sameContent bool // in an earlier prompt
	// The other fields need samePrefix.
	distance float64 // the distinct blocks that were used since, with itself
	seconds  float64
	holders  uint16
	evidence evidence
	once     bool // it had been used only once
	// awaited means that it was first missed so recently that an engine may still be computing it.
	awaited bool
	// otherCandidates means that the earlier request may have gone to a worker which this query excludes.
	otherCandidates bool
}

// weight returns the blocks that a sample stands for.
func (h *history) weight() float64 { return float64(uint64(1) << h.level) }

// blocks estimates the distinct blocks in the history.
func (h *history) blocks() float64 { return float64(h.countBefore(len(h.uses))) * h.weight() }

func (h *history) secondOf(t time.Time) uint32 { return uint32(max(t.Sub(h.began), 0) / time.Second) }

// touch records a use, and returns the previous one.
func (h *history) touch(s *sample, at time.Time) (r reuse) {
	now := use{chain: s.Chain, content: s.Content, second: h.secondOf(at), level: s.Level, held: s.Flags&isHeld != 0}
	now.candidates = s.Candidates
	if s.Flags&hasFewHolders != 0 {
		now.holders = s.Holders
	}
	if !at.Equal(h.promptAt) {
		h.promptAt = at
		clear(h.firstIn)
	}
	if _, seen := h.contents[s.Content]; !seen {
		h.firstIn[s.Content] = true
	}
	r.sameContent = !h.firstIn[s.Content]
	if i, ok := h.byChain[s.Chain]; ok {
		last := &h.uses[i]
		r.samePrefix = true
		r.distance = h.blocks() - float64(h.countBefore(int(i)))*h.weight()
		r.seconds = max(float64(now.second)-float64(last.second), 0)
		r.holders = last.holders
		r.once = last.first
		r.evidence = last.evidence
		r.otherCandidates = s.Candidates != 0 && s.Candidates != last.candidates
		if !last.held && r.seconds < storeSeconds {
			now.missing = min(last.missing+uint8(r.seconds), storeSeconds)
			r.awaited = now.missing < storeSeconds
		}
		last.superseded = true
		if last.level >= h.level {
			h.uncount(int(i))
		}
	}
	now.first = !r.samePrefix
	switch {
	case now.held || r.evidence == foundByRead || r.evidence == proved:
		now.evidence = proved
	case s.Flags&isSought != 0 || r.awaited && r.evidence == sought:
		now.evidence = sought
	}
	h.push(now)
	return r
}

// confirm notes that a read has found a block held.
func (h *history) confirm(chain uint32) {
	i, ok := h.byChain[chain]
	if !ok {
		return
	}
	switch u := &h.uses[i]; u.evidence {
	case sought:
		u.evidence = foundByRead
	case unfollowed:
		u.evidence = proved
	}
}

func (h *history) push(u use) {
	n := len(h.uses) + 1
	count := h.countBefore(n-1) - h.countBefore(n-n&-n)
	if u.level >= h.level {
		count++
	}
	h.byChain[u.chain] = int32(len(h.uses))
	h.contents[u.content] = struct{}{}
	h.uses = append(h.uses, u)
	h.counts = append(h.counts, count)
}

func (h *history) countBefore(end int) (sum int32) {
	for n := end; n > 0; n &= n - 1 {
		sum += h.counts[n-1]
	}
	return sum
}

func (h *history) uncount(i int) {
	for n := i + 1; n <= len(h.counts); n += n & -n {
		h.counts[n-1]--
	}
}

// fit thins the history until it has at most limit blocks, and frees the superseded uses once they are as many.
func (h *history) fit(limit int, now time.Time) {
	if len(h.uses) >= 2*limit {
		h.compact(now)
	}
	for len(h.byChain) > limit && h.keptLevel < maxLevel {
		h.raise(h.keptLevel+1, now)
	}
}

// raise forgets the blocks below a level.
func (h *history) raise(level uint8, now time.Time) {
	h.keptLevel = level
	h.level = max(h.level, level)
	h.compact(now)
}

// age forgets old uses. If denser is set, the history begins to keep twice the blocks.
func (h *history) age(now time.Time, denser bool) {
	if denser && h.keptLevel > 0 {
		h.keptLevel--
		h.lowered = now
	}
	if h.level > h.keptLevel && now.Sub(h.lowered) >= maxHistory {
		h.level = h.keptLevel
		h.compact(now)
	} else if len(h.uses) > 0 && h.uses[0].second < h.secondOf(now.Add(-maxHistory-time.Minute)) {
		h.compact(now)
	}
}

// compact rebuilds the history without the uses that are superseded, expired or below keptLevel.
func (h *history) compact(now time.Time) {
	oldest := h.secondOf(now.Add(-maxHistory))
	all := h.uses
	h.uses = nil
	h.counts = nil
	h.byChain = map[uint32]int32{}
	h.contents = map[uint32]struct{}{}
	for _, u := range all {
		if !u.superseded && u.level >= h.keptLevel && u.second >= oldest {
			h.push(u)
		}
	}
}
