package search

import (
	"cmp"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/shard"
)

// Most owners of a striped partition give the same response to every query below a shared prefix, because none of
// their workers has the query's next block. An owner therefore publishes its top: its response for each popular
// prefix, and a filter of the exits, the blocks that follow those prefixes in its trees. If a query has such a prefix
// and the filter lacks the next block, the owner's response for the prefix is its response for the query.
//
// A top has no messages of its own. A coordinator that lacks a usable top asks the owner as usual, and the response
// brings the changes since the coordinator's last top. So tops never add an RPC, and an idle cluster does nothing.

const (
	// topLifetime is how long after its reading a top stands for its owner. It is half of the lowest staleness bound.
	topLifetime = 125 * time.Millisecond
	// topRenewal is the age from which a coordinator asks for a top's changes. Those can cost more than their RPC.
	topRenewal = topLifetime / 2
	// topIdle is how long a node keeps a top, or a prefix in its own top, that no query has used.
	topIdle = 5 * time.Second
)

// topKey has all properties of a read on which an owner's response depends, apart from the path and the selection.
type topKey struct {
	group     indexer.GroupID
	partition indexer.PartitionID
	traits    indexer.Traits
	details   indexer.Details
}

func (q *readRequest) topKey() topKey {
	return topKey{q.query.Group, q.query.Partition, q.traits, q.details}
}

// top is one reading of an owner's popular prefixes. It is immutable, except that exits gains bits.
type top struct {
	topPosition
	taken time.Duration // by lease.now; the reading began no earlier
	index uint64        // the map index of the owner's view
	needs uint64        // the map index that a coordinator must have reached; see horizon.slots
	// except and unreadable are those of readResponse, for all prefixes.
	except     shard.StripeSet
	unreadable indexer.SlotSet
	prefixes   []topPrefix // in the order of prefixID.compare
	exits      exitFilter  // shared by the tops of a series

	// Only the owner has these.
	changed uint64   // the latest version whose prefixes differ from those of the previous one
	added   []uint64 // the exits that the filter has gained in this series
}

// topPosition identifies a top, so that its owner can send only what has changed since.
type topPosition struct {
	series  uint64 // random, and new with each filter; 0 = no top
	version uint64 // rises with each reading
	logged  uint64 // the length of top.added
}

// prefixID names a path from the root.
type prefixID struct {
	depth uint32
	hash  uint64 // the sequence hash of the last block; 0 for the empty path
}

func (p prefixID) compare(o prefixID) int {
	return cmp.Or(cmp.Compare(p.depth, o.depth), cmp.Compare(p.hash, o.hash))
}

// topPrefix is an owner's response for one prefix.
type topPrefix struct {
	prefixID
	scores  []byte // of appendResult
	changed uint64 // at the owner: the version since which every top has had these scores
}

// prefix returns the entry for a prefix, or nil. t may be nil.
func (t *top) prefix(id prefixID) *topPrefix {
	if t == nil {
		return nil
	}
	i, found := slices.BinarySearchFunc(t.prefixes, id, func(p topPrefix, id prefixID) int { return p.compare(id) })
	if !found {
		return nil
	}
	return &t.prefixes[i]
}

// covering returns a prefix of the path beyond which the owner has no block of it, or nil.
func (t *top) covering(path *sequenceHashes) *topPrefix {
	blocks := uint32(len(path.given))
	for i := range t.prefixes {
		p := &t.prefixes[i]
		if p.depth > blocks {
			break
		}
		if path.at(p.depth) == p.hash && (p.depth == blocks || !t.exits.has(path.at(p.depth+1))) {
			return p
		}
	}
	return nil
}

// bytes estimates the memory of a top.
func (t *top) bytes() int {
	const perPrefix = 48
	n := 8 * (len(t.exits) + cap(t.added))
	for i := range t.prefixes {
		n += perPrefix + cap(t.prefixes[i].scores)
	}
	return n
}

// sequenceHashes computes the sequence hashes of a path as far as they are needed. Those name a whole prefix, and are
// the same for queries by local and by sequence hash.
type sequenceHashes struct {
	given    []uint64
	sequence bool     // given has sequence hashes already
	computed []uint64 // by depth
}

func (h *sequenceHashes) reset(given []uint64, sequence bool) {
	h.given = given
	h.sequence = sequence
	h.computed = append(h.computed[:0], 0)
}

// at returns prefixID.hash for the first depth blocks.
func (h *sequenceHashes) at(depth uint32) uint64 {
	if h.sequence && depth > 0 {
		return h.given[depth-1]
	}
	for n := len(h.computed) - 1; n < int(depth); n++ {
		h.computed = append(h.computed, blockhash.NextSequence(h.computed[n], h.given[n], n == 0))
	}
	return h.computed[depth]
}

// exitFilter is a Bloom filter of sequence hashes, with all bits of a hash in one word. A false match costs an RPC.
// It is safe for concurrent use.
type exitFilter []atomic.Uint64

const (
	// With exitsPerWord hashes in each word, about one in 200 other hashes matches. A new filter is half as full.
	exitsPerWord = 4
	// A filter with more exits than maxFilterWords suit has more false matches.
	minFilterWords = 32
	maxFilterWords = 32 << 10
)

func newExitFilter(exits int) exitFilter {
	return make(exitFilter, min(max(2*exits/exitsPerWord, minFilterWords), maxFilterWords))
}

func (f exitFilter) locate(hash uint64) (word *atomic.Uint64, bits uint64) {
	for shift := 0; shift < 30; shift += 6 {
		bits |= 1 << (hash >> shift % 64)
	}
	return &f[(hash>>32)*uint64(len(f))>>32], bits
}

func (f exitFilter) has(hash uint64) bool {
	word, bits := f.locate(hash)
	return word.Load()&bits == bits
}

func (f exitFilter) add(hash uint64) {
	word, bits := f.locate(hash)
	word.Or(bits)
}

// tops holds a node's own tops and those that it follows. It is safe for concurrent use.
type tops struct {
	sources  sync.Map // topKey to *topSource
	followed sync.Map // topKey to *followedTops
	// from has, for each stripe, the earliest reading that counts, by lease.now. See noteHandovers.
	from [shard.Stripes]atomic.Int64
}

// duringHandover is the value in tops.from while a handover may have stopped a stream.
const duringHandover = math.MaxInt64

// noteHandovers ends the tops of a stream's stripe from the start of its handover until the buffered batches are
// applied. A handover may pause a stream for maxPause without a mark, which leaves no time for a top's age. All slots
// of a stream are in one stripe, which never changes, so the other stripes' scores are as current as ever.
func (t *tops) noteHandovers(v *state.View, now time.Duration) {
	var paused shard.StripeSet
	for _, source := range v.Handovers() {
		if v.Assignment(source).Handover.Step != state.HandoverOffer {
			paused |= v.SourceStripe(source).Set()
		}
	}
	for stripe := range shard.AllStripes.All() {
		switch from := &t.from[stripe]; {
		case paused.Has(stripe):
			from.Store(duringHandover)
		case from.Load() == duringHandover:
			from.Store(int64(now + maxPause))
		}
	}
}

// afterHandovers reports whether a reading of some stripes is later than all pauses of their streams.
func (t *tops) afterHandovers(taken time.Duration, stripes shard.StripeSet) bool {
	for stripe := range stripes.All() {
		if int64(taken) < t.from[stripe].Load() {
			return false
		}
	}
	return true
}

// earliestTop returns the earliest reading that may stand for its owner now. A top from the time of a backlog must not
// outlast the backlog's mark.
func (s *Search) earliestTop(now time.Duration) time.Duration {
	return max(now-topLifetime, s.deps.CaughtUp().Sub(s.lease.start))
}

// dropIdle frees the tops that no query has used for topIdle.
func (t *tops) dropIdle(now time.Duration) {
	for key, source := range t.sources.Range {
		if source.(*topSource).idle(now) {
			t.sources.Delete(key)
		}
	}
	for key, followed := range t.followed.Range {
		if followed.(*followedTops).dropIdle(now) {
			t.followed.Delete(key)
		}
	}
}

// bytes estimates the memory of all tops.
func (t *tops) bytes() (n int) {
	for _, source := range t.sources.Range {
		n += source.(*topSource).bytes()
	}
	for _, followed := range t.followed.Range {
		for _, known := range followed.(*followedTops).byOwner.Range {
			n += known.(*top).bytes()
		}
	}
	return n
}
