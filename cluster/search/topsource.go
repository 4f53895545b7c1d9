package search

import (
	"bytes"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	// topInterval is the least time between two readings of a top, which all coordinators share.
	topInterval = topLifetime / 5
	// A prefix is popular once popularFrom queries have left the trees at its end within popularWithin. From that rate
	// on, their RPCs cost more than scoring the prefix in every reading.
	popularFrom   = 4
	popularWithin = time.Second
	// maxCandidates limits the prefixes that are counted in one such period.
	maxCandidates = 4096
	// These limit a top's prefixes, their blocks, and the bytes of their scores.
	maxTopPrefixes = 128
	maxTopBlocks   = 128 << 10
	maxTopScores   = 64 << 10
	// maxSeries is how long a filter keeps the exits that have left the trees.
	maxSeries = time.Minute
	// maxTopLag is the age of unapplied frames from which an owner reads no top. With the top's lifetime, its replicas
	// would otherwise be later than any that go unmarked.
	maxTopLag = transport.LateAfter / 2
)

// topSource is an owner's state for one of its tops. It is safe for concurrent use.
type topSource struct {
	key    topKey
	latest atomic.Pointer[top] // nil before the first valid reading

	// Prefixes are keyed by the XXH3 of their local hashes, which costs a query less than the sequence hash.
	mu struct {
		sync.Mutex
		asked      time.Duration // the latest request for the top; all times are by lease.now
		popular    map[uint64]*popularPrefix
		blocks     int            // of all popular prefixes
		candidates map[uint64]int // queries since counting began
		counting   time.Duration
		reading    bool          // a goroutine is in readTop
		read       time.Duration // when the latest one started
	}

	// Only the goroutine in readTop uses these.
	prefixes    []*popularPrefix // of this reading, in the order of prefixID.compare
	scored      []topPrefix      // their results
	encoded     []byte           // scratch space
	listed      []uint64         // likewise
	series      uint64
	seriesBegan time.Duration
	exits       exitFilter
	added       []uint64
}

// popularPrefix is a prefix in an owner's top.
type popularPrefix struct {
	prefixID
	path    []uint64              // local hashes; immutable
	seen    time.Duration         // the latest query that left the trees here; guarded by topSource.mu
	cursors [2]indexer.ExitCursor // for each of topKey.anchors; only readTop uses them
}

// anchors returns the trees that a read's scores come from.
func (k *topKey) anchors() []uint64 {
	if k.traits.Hybrid {
		return []uint64{0, indexer.HybridAnchor}
	}
	return []uint64{0}
}

// query returns the query for a path in one of the key's trees.
func (k *topKey) query(anchor uint64, path []uint64) indexer.Query {
	return indexer.Query{Group: k.group, Partition: k.partition, Anchor: anchor, Locals: path, Unsampled: true}
}

// offerTop notes the query that a server has just read, and returns the latest top for its key, or nil. It starts
// the next reading if that is due, because no query should wait for one.
func (s *Search) offerTop(x *server) *top {
	if x.resp.status != statusOK || x.req.kind != kindScore {
		return nil
	}
	key := x.req.topKey()
	// A pooled block may wait 200 ms for its tokens without a doubt, which leaves no time for a top's age.
	if p := s.plan(); p.segment(key.partition).here&p.slots(key.group).pools != 0 {
		return nil
	}
	known, ok := s.tops.sources.Load(key)
	if !ok {
		known, _ = s.tops.sources.LoadOrStore(key, newTopSource(key))
	}
	source := known.(*topSource)
	if due := source.note(x.knownPath(key), s.lease.now()); due && s.begin() {
		go func() {
			defer s.end()
			s.readTop(source)
		}()
	}
	return source.latest.Load()
}

func newTopSource(key topKey) *topSource {
	source := &topSource{key: key}
	source.mu.popular = map[uint64]*popularPrefix{}
	source.mu.candidates = map[uint64]int{}
	return source
}

// knownPath returns the local hashes of the query's leading blocks that are in the trees. The result is valid until
// the server's next request.
func (x *server) knownPath(key topKey) (longest []uint64) {
	given := x.req.query.Locals
	x.paths = x.paths[:0]
	for _, anchor := range key.anchors() {
		var path []uint64
		if x.req.sequence {
			from := len(x.paths)
			x.paths = x.reader.AppendPath(x.paths, indexer.SequenceQuery{Group: key.group, Partition: key.partition, Anchor: anchor, Sequence: given})
			path = x.paths[from:]
		} else {
			path = given[:x.reader.Depth(key.query(anchor, given))]
		}
		if len(path) > len(longest) {
			longest = path
		}
	}
	return longest
}

// note counts a query that has left the trees after a path. If a reading is due, the caller must start it.
func (t *topSource) note(path []uint64, now time.Duration) (due bool) {
	id := xxh3.Hash(bytesOf(path))
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.asked = now
	if p := t.mu.popular[id]; p != nil {
		p.seen = now
	} else if t.countLocked(id, now) >= popularFrom && len(path) <= maxTopBlocks {
		t.admitLocked(id, path, now)
	}
	if t.mu.reading || now-t.mu.read < topInterval || len(t.mu.popular) == 0 {
		return false
	}
	t.mu.reading = true
	t.mu.read = now
	return true
}

// countLocked adds a query to a candidate, and returns its count.
func (t *topSource) countLocked(id uint64, now time.Duration) int {
	if now-t.mu.counting > popularWithin {
		clear(t.mu.candidates)
		t.mu.counting = now
	}
	if t.mu.candidates[id] > 0 || len(t.mu.candidates) < maxCandidates {
		t.mu.candidates[id]++
	}
	return t.mu.candidates[id]
}

// admitLocked makes a prefix popular, at the cost of those that have not been seen for longest.
func (t *topSource) admitLocked(id uint64, path []uint64, now time.Duration) {
	for len(t.mu.popular) == maxTopPrefixes || t.mu.blocks+len(path) > maxTopBlocks {
		var oldest uint64
		oldestSeen := time.Duration(math.MaxInt64)
		for other, p := range t.mu.popular {
			if p.seen < oldestSeen {
				oldest = other
				oldestSeen = p.seen
			}
		}
		t.removeLocked(oldest)
	}
	p := &popularPrefix{prefixID: prefixID{depth: uint32(len(path))}, path: slices.Clone(path), seen: now}
	for i, local := range path {
		p.hash = blockhash.NextSequence(p.hash, local, i == 0)
	}
	delete(t.mu.candidates, id)
	t.mu.popular[id] = p
	t.mu.blocks += len(path)
}

func (t *topSource) removeLocked(id uint64) {
	t.mu.blocks -= len(t.mu.popular[id].path)
	delete(t.mu.popular, id)
}

// choosePrefixes sets the prefixes for a reading.
func (t *topSource) choosePrefixes(now time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, p := range t.mu.popular {
		if now-p.seen > topIdle {
			t.removeLocked(id)
		}
	}
	t.prefixes = slices.SortedFunc(maps.Values(t.mu.popular), func(a, b *popularPrefix) int { return a.compare(b.prefixID) })
}

func (t *topSource) endReading() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.reading = false
}

func (t *topSource) idle(now time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return now-t.mu.asked > topIdle
}

// bytes estimates the memory of the source and its latest top.
func (t *topSource) bytes() (n int) {
	if latest := t.latest.Load(); latest != nil {
		n = latest.bytes()
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return n + 8*t.mu.blocks + 16*len(t.mu.candidates)
}

// readTop publishes a new top, under the rules of any other read. If this node cannot vouch for one, the previous top
// expires.
func (s *Search) readTop(t *topSource) {
	defer t.endReading()
	taken := s.lease.now()
	if taken < s.earliestTop(taken) || s.deps.Lag() >= maxTopLag {
		return
	}
	if !s.tops.afterHandovers(taken, s.plan().segment(t.key.partition).here) {
		return
	}
	x := s.server()
	defer s.release(x)
	t.choosePrefixes(taken)
	a := &x.resp
	s.read(x.reader, x.scratch, &readRequest{kind: kindTop, query: t.key.query(0, nil), top: t}, a)
	if a.status != statusOK || !a.current {
		return
	}
	t.updateExits(x.reader, taken)
	next := &top{
		topPosition: topPosition{series: t.series, version: 1, logged: uint64(len(t.added))},
		taken:       taken,
		index:       a.index,
		needs:       s.horizonAt(a.index).slots,
		except:      a.except,
		unreadable:  slices.Clone(a.unreadable),
		exits:       t.exits,
		added:       t.added,
	}
	next.succeed(t.latest.Load(), t.scored)
	t.latest.Store(next)
}

// succeed gives a new top its version and its prefixes. previous may be nil.
func (t *top) succeed(previous *top, scored []topPrefix) {
	if previous != nil {
		t.version = previous.version + 1
		same := func(a, b topPrefix) bool { return a.prefixID == b.prefixID && a.changed == b.changed }
		if slices.EqualFunc(previous.prefixes, scored, same) {
			t.prefixes = previous.prefixes
			t.changed = previous.changed
			return
		}
	}
	t.changed = t.version
	t.prefixes = slices.Clone(scored)
	for i := range t.prefixes {
		if t.prefixes[i].changed == 0 {
			t.prefixes[i].changed = t.version
		}
	}
}

// scorePrefixes is the part of a kindTop read that uses the trees. It sets t.scored, in which changed is 0 for the scores
// that the latest top lacks. The deepest prefixes are left out if the scores are too large.
func (t *topSource) scorePrefixes(r indexer.Reader, scratch *scratch, a *readResponse) {
	latest := t.latest.Load()
	t.scored = t.scored[:0]
	size := 0
	for _, p := range t.prefixes {
		if size > maxTopScores {
			break
		}
		scratch.scorer.ScoreSets(r, &indexer.Read{Query: t.key.query(0, p.path), Traits: t.key.traits, Details: t.key.details}, &a.scores)
		a.scores.Keep(scratch.creditable)
		t.encoded = appendResult(t.encoded[:0], a)
		size += len(t.encoded)
		if known := latest.prefix(p.prefixID); known != nil && bytes.Equal(known.scores, t.encoded) {
			t.scored = append(t.scored, *known)
		} else {
			t.scored = append(t.scored, topPrefix{prefixID: p.prefixID, scores: bytes.Clone(t.encoded)})
		}
	}
}

// updateExits adds the new exits to the filter. A full or old filter is replaced, which begins a new series.
func (t *topSource) updateExits(r indexer.Reader, now time.Duration) {
	if t.series != 0 && now-t.seriesBegan < maxSeries {
		t.listed = t.appendNewExits(t.listed[:0], r)
		for _, exit := range t.listed {
			if !t.exits.has(exit) {
				t.exits.add(exit)
				t.added = append(t.added, exit)
			}
		}
		if len(t.added) <= len(t.exits)*exitsPerWord/2 {
			return
		}
	}
	for _, p := range t.prefixes {
		clear(p.cursors[:])
	}
	all := t.appendNewExits(nil, r)
	t.exits = newExitFilter(len(all))
	for _, exit := range all {
		t.exits.add(exit)
	}
	t.added = nil
	t.listed = nil
	t.series = rand.Uint64() | 1
	t.seriesBegan = now
}

// appendNewExits appends the sequence hashes of the exits that the prefixes' cursors have not passed.
func (t *topSource) appendNewExits(dst []uint64, r indexer.Reader) []uint64 {
	for _, p := range t.prefixes {
		from := len(dst)
		for i, anchor := range t.key.anchors() {
			dst = r.AppendExits(dst, t.key.query(anchor, p.path), &p.cursors[i])
		}
		for i := from; i < len(dst); i++ {
			dst[i] = blockhash.NextSequence(p.hash, dst[i], p.depth == 0)
		}
	}
	return dst
}
