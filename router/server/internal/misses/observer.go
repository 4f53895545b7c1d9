package misses

import (
	"math"
	"math/bits"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeebo/xxh3"
	"golang.org/x/time/rate"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Query is a prompt and what the index held of it. Its lengths are in blocks.
type Query struct {
	Group  *catalog.Group
	Hashes []uint64
	// SecondPath has the hashes under which engines with a look-ahead store the prompt, if any.
	SecondPath []uint64
	// Sequence means that each hash covers its whole prefix. Otherwise it covers only its block.
	Sequence bool
	// Tokens is nil for a query by hashes. Seed is that of their adapter and salt.
	Tokens []uint32
	Seed   uint64
	// Sketch is the value of api.SketchHeader.
	Sketch string
	// Held has the longest prefix on a device, and then with host memory, disks and pools.
	Held [numTiers]uint32
	// Partial means that more may be held.
	Partial bool
	// SentBefore is the prefix that an engine has computed for an earlier turn, as far as the client has said so.
	SentBefore uint32
	// MoreHeld and MoreNew are the tokens that follow the hashes.
	MoreHeld, MoreNew uint64
	// Holders is nil if the ranks cannot be counted.
	Holders Holders
	// Restricted means that Held covers only the workers in Candidates, which is sorted.
	Restricted bool
	Candidates []string
}

// Holders counts the ranks that hold a prompt's block.
type Holders interface {
	// CountHolders returns 0 if the number is unknown. few is set if most ranks lack the block.
	CountHolders(position int) (n int, few bool)
}

const numTiers = 4

// totals are exact sums over queries, in tokens.
type totals struct {
	Queries uint64           `msgpack:"queries"`
	Held    [numTiers]uint64 `msgpack:"held"`
	Missed  uint64           `msgpack:"missed"` // the samples divide these among their causes
	New     uint64           `msgpack:"new"`    // after the last hash
	Unknown uint64           `msgpack:"unknown"`
	Opaque  uint64           `msgpack:"opaque"` // the part of Missed that had sequence hashes
	Scans   scans            `msgpack:"scans"`

	Sketched uint64  `msgpack:"sketched"` // the part of Missed that had a sketch
	changes  changes // what the keeper has found in those

	// These count blocks: the missed ones of the prompts that were followed to the end, and those that no read found.
	Sought  uint64 `msgpack:"sought"`
	Unfound uint64 `msgpack:"unfound"`
}

func (t *totals) add(o *totals) {
	t.Queries += o.Queries
	for i := range t.Held {
		t.Held[i] += o.Held[i]
	}
	t.Missed += o.Missed
	t.New += o.New
	t.Unknown += o.Unknown
	t.Opaque += o.Opaque
	t.Scans.add(&o.Scans)
	t.Sketched += o.Sketched
	t.changes.add(&o.changes)
	t.Sought += o.Sought
	t.Unfound += o.Unfound
}

func (t *totals) tokens() uint64 {
	sum := t.Missed + t.New + t.Unknown
	for _, held := range t.Held {
		sum += held
	}
	return sum
}

// sample is one use of a sampled block. Nodes exchange it in the order of its fields.
type sample struct {
	Chain   uint32 // identifies the block with its prefix
	Content uint32 // identifies the block alone
	Matched uint32 // the blocks of its prompt that were held
	Millis  uint32 // since its batch began
	Holders uint16 // 0 = unknown
	Level   uint8
	Flags   uint8

	Candidates uint8 // a digest of its query's; 0 = all workers
}

const (
	isHeld = 1 << iota
	isFrequent
	wasSent
	hasFewHolders
	isPartial // it may be held nevertheless, so it only enters the history
	isSought  // its prompt is followed
	isFound   // it is no use, but a foundBlock that waits at the keeper
)

// divergence is a scanned prompt with frequent blocks under another prefix.
type divergence struct {
	Matched uint32  `msgpack:"matched"`
	Blocks  float32 `msgpack:"blocks"` // for all the queries that the scan stands for
}

// batch is what one node has observed of a model in about a second.
type batch struct {
	Model       string       `msgpack:"model"`
	Group       string       `msgpack:"group"`
	BlockSize   uint32       `msgpack:"block_size"`
	Millis      uint32       `msgpack:"millis"`  // its duration
	Level       uint8        `msgpack:"level"`   // it has every block of this level or more
	Thinned     bool         `msgpack:"thinned"` // the node had to raise the level
	Crowded     bool         `msgpack:"crowded"` // the node could not afford a lower one
	Totals      totals       `msgpack:"totals"`
	Divergences []divergence `msgpack:"divergences"`
	Found       []foundBlock `msgpack:"found"`
	Packed      []byte       `msgpack:"samples"` // the samples on the wire
	Sketches    []sketched   `msgpack:"sketches,omitempty"`

	samples []sample
	ended   time.Time // by the keeper's clock
}

func (b *batch) key() catalog.GroupKey {
	return catalog.GroupKey{Model: b.Model, RoutingGroup: b.Group}
}

// A node's models share these limits, per batch. They bound the CPU of all that follows the hashing of a prompt.
const (
	samplesPerNode, minSamples = 4096, 64
	scannedPerNode, minScanned = 1 << 14, 1 << 10 // in scanCost
)

// samplesPerKeeper bounds the samples of all nodes together. One node classifies all those of a model, so its work
// would otherwise grow with the cluster.
const samplesPerKeeper = 4 * samplesPerNode

// sampleLimit returns the samples that one model's batch may have.
func sampleLimit(models, members int) int {
	return max(minSamples, min(samplesPerNode, samplesPerKeeper/max(members, 1))/models)
}

// scanCost is a scan's missed blocks, within limits that allow a node between 32 and 512 scans per batch.
func scanCost(blocks uint64) uint64 { return min(max(blocks, scannedPerNode/512), scannedPerNode/32) }

// maxLevel samples one of a billion blocks.
const maxLevel = 30

// highestOf returns the highest content of a block that has a level or more.
func highestOf(level uint32) uint64 { return math.MaxUint64 >> level }

// observer collects one model's batches on a node. It is safe for concurrent use.
type observer struct {
	group     *catalog.Group
	level     atomic.Uint32
	scanEvery atomic.Uint32
	used      bool // guarded by Meter.mu

	mu         sync.Mutex
	began      time.Time
	maxSamples int
	scanned    uint64 // the scanCost since the batch began, or since scans last became rarer
	current    batch
	following  following
}

func newObserver(g *catalog.Group, level uint8, models int) *observer {
	o := &observer{group: g, began: time.Now(), maxSamples: sampleLimit(models, 1)}
	o.level.Store(uint32(level))
	o.scanEvery.Store(1)
	o.current.Level = level
	return o
}

// limitSamples applies sampleLimit from now on, and this node's share of the followed prompts.
func (o *observer) limitSamples(models, members int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.maxSamples = sampleLimit(models, members)
	o.following.members = members
}

// mix spreads a client's hashes, which may be small numbers, over all bits.
func mix(hash uint64) uint64 { return (hash + 0x2545f4914f6cdd1d) * 0x9e3779b97f4a7c15 }

// block identifies a prompt's latest block. Both hashes are mixed.
type block struct {
	hash    uint64 // as the client sent it
	content uint64 // differs for each of several equal blocks in a row, or they would all be sampled together
	chain   uint64 // with its prefix
}

// next returns the block that follows. It takes a few cycles, because every block of every query passes here.
func (b block) next(hash uint64) block {
	content := mix(hash)
	if hash == b.hash {
		content = mix(b.content)
	}
	return block{hash, content, bits.RotateLeft64(b.chain, 1) + content}
}

func shorten(hash uint64) uint32 { return uint32(mix(hash^hash>>29) >> 32) }

func (o *observer) observe(q *Query, frequent *frequentBlocks, sketchBudget *rate.Limiter) {
	sum := q.totals()
	var buffer [16]sample
	asked := o.level.Load()
	samples, level := q.appendSamples(buffer[:0], asked, frequent)
	var diverged divergence
	missed := uint64(len(q.Hashes)) - uint64(q.matched())
	if every := o.scanEvery.Load(); sum.Missed > 0 && rand.Uint32N(every) == 0 {
		found, afterChange := frequent.scan(q)
		sum.Scans = oneScan(every, missed, found, afterChange)
		diverged = divergence{Matched: q.matched(), Blocks: float32(found) * float32(every)}
	}
	sketch := q.encodedSketch(sketchBudget)

	o.mu.Lock()
	defer o.mu.Unlock()
	o.current.Totals.add(&sum)
	if sketch != nil {
		o.addSketchLocked(sketch, q, &sum)
	}
	if sum.Scans.Missed > 0 {
		o.countScanLocked(missed, diverged)
	}
	if level > asked && uint8(level) > o.current.Level {
		o.current.Thinned = true
		o.raiseLocked(uint8(level))
	}
	if len(samples) > 0 {
		o.following.seek(q, samples)
		o.addLocked(samples)
	}
}

// countScanLocked makes scans rarer during a burst.
func (o *observer) countScanLocked(blocks uint64, d divergence) {
	if d.Blocks > 0 {
		o.current.Divergences = append(o.current.Divergences, d)
	}
	o.scanned += scanCost(blocks)
	if o.scanned >= scannedPerNode {
		o.scanned = 0
		o.scanEvery.Store(min(2*o.scanEvery.Load(), 1<<30))
	}
}

func (q *Query) matched() uint32 { return min(q.Held[numTiers-1], uint32(len(q.Hashes))) }

func (q *Query) totals() totals {
	size := uint64(q.Group.BlockSize)
	t := totals{Queries: 1, New: q.MoreNew}
	below := uint32(0)
	for tier, held := range q.Held {
		held = min(max(held, below), q.matched())
		t.Held[tier] = uint64(held-below) * size
		below = held
	}
	t.Held[0] += q.MoreHeld
	missed := uint64(uint32(len(q.Hashes))-q.matched()) * size
	if q.Partial {
		t.Unknown = missed
		return t
	}
	t.Missed = missed
	if q.Sequence {
		t.Opaque = missed
	}
	return t
}

// appendSamples appends the prompt's blocks of a level or more, and returns that level. It raises the level whenever
// the prompt alone has more samples than a batch may hold, so that a very long prompt takes little memory.
func (q *Query) appendSamples(dst []sample, level uint32, frequent *frequentBlocks) ([]sample, uint32) {
	highest := highestOf(level)
	var b block
	for i, hash := range q.Hashes {
		b = b.next(hash)
		if b.content > highest || len(dst) > samplesPerNode {
			continue
		}
		dst = append(dst, q.sampleAt(i, b, frequent))
		for len(dst) > samplesPerNode && level < maxLevel {
			level++
			highest >>= 1
			dst = withoutLevelsBelow(dst, uint8(level))
		}
	}
	if q.Restricted && len(dst) > 0 {
		digest := digestOf(q.Candidates)
		for i := range dst {
			dst[i].Candidates = digest
		}
	}
	return dst, level
}

func withoutLevelsBelow(samples []sample, level uint8) []sample {
	return slices.DeleteFunc(samples, func(s sample) bool { return s.Level < level })
}

// digestOf is never 0.
func digestOf(names []string) uint8 {
	var hash uint64
	for _, name := range names {
		hash = xxh3.HashStringSeed(name, hash)
	}
	return 1 + uint8(hash%math.MaxUint8)
}

func (q *Query) sampleAt(position int, b block, frequent *frequentBlocks) sample {
	s := sample{
		Chain:   shorten(b.chain),
		Content: shorten(b.content),
		Matched: q.matched(),
		Level:   uint8(min(bits.LeadingZeros64(b.content), maxLevel)),
	}
	if uint32(position) >= s.Matched {
		if q.Partial {
			s.Flags |= isPartial
		}
		if position < int(q.SentBefore) {
			s.Flags |= wasSent
		}
		if frequent.hasOtherPrefix(q.Group.ID, b) {
			s.Flags |= isFrequent
		}
		return s
	}
	s.Flags = isHeld
	if q.Holders != nil && !q.Partial {
		n, few := q.Holders.CountHolders(position)
		s.Holders = uint16(min(n, math.MaxUint16))
		if few {
			s.Flags |= hasFewHolders
		}
	}
	return s
}

func (o *observer) addLocked(samples []sample) {
	b := &o.current
	millis := uint32(time.Since(o.began).Milliseconds())
	for _, s := range samples {
		if s.Level >= b.Level && len(b.samples) <= o.maxSamples {
			s.Millis = millis
			b.samples = append(b.samples, s)
		}
		for len(b.samples) > o.maxSamples && b.Level < maxLevel {
			b.Thinned = true
			o.raiseLocked(b.Level + 1)
		}
	}
}

func (o *observer) raiseLocked(level uint8) {
	b := &o.current
	b.Level = level
	b.samples = withoutLevelsBelow(b.samples, level)
	o.level.Store(uint32(level))
}

// take ends the batch, and returns it. The next one begins at the keeper's level, if that is known.
func (o *observer) take(level uint8, known bool, models int) batch {
	o.mu.Lock()
	defer o.mu.Unlock()
	b := o.current
	b.Model = o.group.Key.Model
	b.Group = o.group.Key.RoutingGroup
	b.BlockSize = o.group.BlockSize
	b.Millis = uint32(time.Since(o.began).Milliseconds())
	b.Crowded = len(b.samples) > o.maxSamples/4
	if !known || b.Crowded && level < b.Level {
		level = b.Level
	}
	o.began = time.Now()
	o.current = batch{Level: level}
	o.scanned = 0
	o.following.earn(followsPerNode, models)
	o.level.Store(uint32(level))
	meanMissed := b.Totals.Missed / uint64(b.BlockSize) / max(b.Totals.Queries, 1)
	o.scanEvery.Store(uint32(1 + b.Totals.Queries*scanCost(meanMissed)/uint64(max(minScanned, scannedPerNode/models))))
	return b
}
