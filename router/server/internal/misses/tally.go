package misses

import (
	"math"
	"math/bits"

	"github.com/kvcluster/kvcluster/router/server/internal/reports"
)

// tally has the outcomes of a period. Apart from its first three fields, it counts the blocks that the samples stand for.
type tally struct {
	totals
	routed reports.ModelTokens
	share  missedShare

	// The missed blocks that were not among the frequent ones. A worker beyond a query's candidates may hold the
	// excluded ones, and an engine may still be computing the unstored ones. The unheld ones were repeated later than
	// that, but no worker is known to have held them.
	evicted, changed, excluded, unstored, unheld, unseen float64
	// The missed blocks that were, and the parts that had also been seen with the same prefix.
	frequent, frequentEvicted, frequentUnheld float64
	variance                                  float64 // of the sum of the missed blocks
	fitting                                   float64 // the missed blocks that the caches had the capacity to keep, or never held
	misjudged                                 float64 // the error of dividing the unfollowed blocks between evicted and unheld

	// Engines also cache their replies, which the next turn is the first to query. So a held block that was never queried
	// is a reply. It comes with the second use of the turn before it.
	heldReplies, heldAgain, evictedAgain float64

	// acrossLoss counts the evicted blocks whose last use was before a rank ended. exposed is how many of all the blocks
	// that were used again those ranks would have had.
	acrossLoss, exposed float64

	// contested counts the uses of blocks that few ranks held. followed is those that a later use shows the result
	// of, and gained the holders that were added in between.
	contested, followed, gained float64

	heldAt, evictedAt histogram // by reuse distance
	evictedAfter      histogram // by seconds since the last use
	divergesAt        histogram // the changed blocks, by the matched blocks of their prompt
}

func (t *tally) add(o *tally) {
	t.totals.add(&o.totals)
	t.routed.Add(o.routed)
	t.share.add(o.share, 1)
	t.evicted += o.evicted
	t.changed += o.changed
	t.excluded += o.excluded
	t.unstored += o.unstored
	t.unheld += o.unheld
	t.unseen += o.unseen
	t.frequent += o.frequent
	t.frequentEvicted += o.frequentEvicted
	t.frequentUnheld += o.frequentUnheld
	t.misjudged += o.misjudged
	t.variance += o.variance
	t.fitting += o.fitting
	t.heldReplies += o.heldReplies
	t.heldAgain += o.heldAgain
	t.evictedAgain += o.evictedAgain
	t.acrossLoss += o.acrossLoss
	t.exposed += o.exposed
	t.contested += o.contested
	t.followed += o.followed
	t.gained += o.gained
	t.heldAt.merge(o.heldAt)
	t.evictedAt.merge(o.evictedAt)
	t.evictedAfter.merge(o.evictedAfter)
	t.divergesAt.merge(o.divergesAt)
}

// histogram sums weights by a whole number. Numbers below 16 have a bucket each, and every doubling above has eight.
type histogram []float32

// maxValue keeps a histogram small.
const maxValue = 1 << 40

func bucketOf(value float64) int {
	n := uint64(min(max(value, 0), maxValue))
	shift := max(bits.Len64(n)-4, 0)
	return 8*shift + int(n>>shift)
}

// lowestOf returns the lowest number in a bucket.
func lowestOf(bucket int) float64 {
	shift := max(bucket/8-1, 0)
	return math.Ldexp(float64(bucket-8*shift), shift)
}

func (h *histogram) addAt(bucket int, weight float32) {
	if missing := bucket + 1 - len(*h); missing > 0 {
		*h = append(*h, make(histogram, missing)...)
	}
	(*h)[bucket] += weight
}

func (h *histogram) add(value, weight float64) { h.addAt(bucketOf(value), float32(weight)) }

func (h *histogram) merge(o histogram) {
	for bucket, weight := range o {
		h.addAt(bucket, weight)
	}
}

func (h histogram) at(bucket int) float64 {
	if bucket >= len(h) {
		return 0
	}
	return float64(h[bucket])
}

// below returns the weight of the numbers below a limit, which are spread evenly over each bucket.
func (h histogram) below(limit float64) (sum float64) {
	for bucket := range h {
		low, high := lowestOf(bucket), lowestOf(bucket+1)
		sum += h.at(bucket) * min(max((limit-low)/(high-low), 0), 1)
	}
	return sum
}

func (h histogram) total() float64 { return h.below(math.Inf(1)) }

// quantile returns the lowest number in the bucket of a quantile.
func (h histogram) quantile(q float64) float64 {
	left := q * h.total()
	for bucket := range h {
		left -= h.at(bucket)
		if left <= 0 && h[bucket] > 0 {
			return lowestOf(bucket)
		}
	}
	return 0
}
