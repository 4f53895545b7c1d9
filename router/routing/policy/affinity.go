package policy

import (
	"cmp"

	"github.com/zeebo/xxh3"
)

const (
	// maxHomes is the number of ranks that a conversation may call home. The number is small, so that a key which
	// many requests share fills only a few ranks up to the load bound.
	maxHomes   = 2
	loadFactor = 1.25
	// loadSlack lets a conversation stay at home in a nearly idle fleet, where a single request already exceeds
	// the mean load.
	loadSlack = 2
)

// RankID hashes a worker's ID and rank number. Routers of different versions must compute the same value.
func RankID(worker string, rank uint32) uint64 { return xxh3.HashStringSeed(worker, uint64(rank)) }

// homeChoice keeps a conversation on one rank when no cache scores are available. To use it, set Key, Offer each
// candidate, and call Best. No state is kept between requests, so all routers agree without communicating.
//
// Each rank gets a pseudo-random weight for a conversation's key (rendezvous hashing), and the
// conversation's homes are the ranks with the highest weights. A rank that joins or leaves
// therefore moves only its own conversations. A request takes its first home that has at most
//
//	loadFactor × the mean of requests in flight + loadSlack
//
// requests in flight. If all homes are busier, the caller routes the request by load.
type homeChoice struct {
	Key   uint64
	Known uint64 // the RankID of the only home, which replaces the homes that Key selects; 0 = none
	Even  bool   // lowers the load bound to the mean, for a new conversation whose rank will be remembered

	homes             [maxHomes]weightedHome // by falling weight
	offered, requests int
}

type weightedHome struct {
	weight          uint64
	index, requests int
}

// Offer adds a candidate, given its index, its RankID and its requests in flight. The order of the calls does not
// matter.
func (c *homeChoice) Offer(index int, id uint64, requests int) {
	c.offered++
	c.requests += requests
	if w := homeWeight(c.Key, id); w >= c.homes[maxHomes-1].weight && (c.Known == 0 || c.Known == id) {
		c.insert(weightedHome{w, index, requests})
	}
}

func (c *homeChoice) insert(h weightedHome) {
	for i := range c.homes {
		if h.weight > c.homes[i].weight {
			h, c.homes[i] = c.homes[i], h
		}
	}
}

// homeWeight mixes a conversation's key with a RankID. Both inputs are hashes already, so a cheap mix suffices.
// The result is never 0, which marks an unused entry of homes.
func homeWeight(key, id uint64) uint64 {
	x := (key ^ id) * 0x9e3779b97f4a7c15
	return (x^x>>32)*0xd6e8feb86659fd93 | 1
}

// CompareHomes is positive if the conversation with a key prefers the rank with the RankID a as its home, and negative
// if it prefers b.
func CompareHomes(key, a, b uint64) int { return cmp.Compare(homeWeight(key, a), homeWeight(key, b)) }

// Best returns the index of the first home within the load bound.
func (c *homeChoice) Best() (index int, ok bool) {
	bound := float64(c.requests) / float64(c.offered)
	if !c.Even {
		bound = loadFactor*bound + loadSlack
	}
	for _, h := range c.homes {
		if h.weight != 0 && float64(h.requests) <= bound {
			return h.index, true
		}
	}
	return 0, false
}
