package policy

import (
	"slices"
	"time"
)

const (
	// eventDelay is how long a credit outlives its request. The delay covers the engine's last events on their way
	// to the index, and a query that was sent just before those events arrived.
	eventDelay = 2 * time.Second
	// maxCredits bounds the number of credited strides. Beyond the bound, requests get no credit.
	maxCredits = 1 << 17
)

// credits holds the prefixes that ranks are about to cache and that the index cannot report yet.
//
// Without credits, a burst of requests with the same new prefix would score 0 everywhere, spread over the fleet,
// and make every rank compute that prefix. So a booking credits its rank with the prompt's strides at once, until
// eventDelay after the request's end.
//
// A request that waits at the router keeps the scores of its arrival, which lack what is computed meanwhile. So a
// credit also lasts for as long as a waiting request wants its stride.
type credits struct {
	holders  map[uint64][]holder // by the hash of a stride
	wanted   map[uint64]int      // likewise: the number of waiting requests whose scores lack the stride
	granted  int
	expiring []expiry // by time
}

type holder struct {
	load     *Load
	requests int
	kept     bool // a credit has expired while the stride was wanted
}

func (h holder) unused() bool { return h.requests == 0 && !h.kept }

type expiry struct {
	at      time.Duration
	load    *Load
	strides []uint64
}

// apply raises each candidate's Cached to the longest prefix of p that the candidate is credited with. It returns
// the longest prefix that any candidate had before, by its score or its junction. It also marks each rank with a
// junction as hybrid.
func (c *credits) apply(p *Prompt, candidates []Candidate) (longest int) {
	var marked []*Load
	credit := func(hash uint64, tokens int) {
		for _, h := range c.holders[hash] {
			if h.load.credited == 0 {
				marked = append(marked, h.load)
			}
			h.load.credited = max(h.load.credited, int32(tokens), 1)
		}
	}
	for i, stride := range p.strides {
		credit(stride, (i+1)*Stride)
	}
	for i, step := range p.Text { // up to one further step of text follows the last hash
		credit(step, p.Tokens*(i+1)/(len(p.Text)+1))
	}
	for i := range candidates {
		c := &candidates[i]
		c.indexed = int32(c.Cached) - c.assumed
		c.Awaited = 0
		longest = max(longest, c.Cached, int(c.Junction))
		if c.Junction > 0 {
			c.Load.hybrid = true
		}
		if marked != nil { // the check spares a CPU cache miss per candidate when no rank has a credit
			c.Awaited = max(c.Load.credited-c.indexed, 0)
			c.Cached = max(c.Cached, int(c.Load.credited))
		}
	}
	for _, load := range marked {
		load.credited = 0
	}
	return longest
}

// grant credits a rank with strides, as far as maxCredits allows, and returns the credited ones.
func (c *credits) grant(load *Load, strides []uint64) []uint64 {
	strides = strides[:min(len(strides), maxCredits-c.granted)]
	if c.holders == nil {
		c.holders = map[uint64][]holder{}
	}
	for _, stride := range strides {
		if holders, i := c.find(stride, load); i >= 0 {
			holders[i].requests++
		} else {
			c.holders[stride] = append(holders, holder{load: load, requests: 1})
		}
	}
	c.granted += len(strides)
	return slices.Clone(strides) // a subslice would keep the whole prompt's strides alive
}

// find returns a stride's holders, and the position of load among them or -1.
func (c *credits) find(stride uint64, load *Load) ([]holder, int) {
	holders := c.holders[stride]
	return holders, slices.IndexFunc(holders, func(h holder) bool { return h.load == load })
}

func (c *credits) revoke(load *Load, strides []uint64) {
	for _, stride := range strides {
		holders, i := c.find(stride, load)
		holders[i].requests--
		if holders[i].unused() {
			c.prune(stride, holders)
		}
	}
	c.granted -= len(strides)
}

// prune drops the unused ones of a stride's holders.
func (c *credits) prune(stride uint64, holders []holder) {
	holders = slices.DeleteFunc(holders, holder.unused)
	if len(holders) > 0 {
		c.holders[stride] = holders
	} else {
		delete(c.holders, stride)
	}
}

func (c *credits) revokeAt(at time.Duration, load *Load, strides []uint64) {
	if len(strides) > 0 {
		c.expiring = append(c.expiring, expiry{at, load, strides})
	}
}

func (c *credits) expire(now time.Duration) {
	for len(c.expiring) > 0 && c.expiring[0].at <= now {
		e := c.expiring[0]
		for _, stride := range e.strides {
			if c.wanted[stride] > 0 {
				holders, i := c.find(stride, e.load)
				holders[i].kept = true
			}
		}
		c.revoke(e.load, e.strides)
		c.expiring[0] = expiry{}
		c.expiring = c.expiring[1:]
	}
}

// KeepCredits makes the credits for a waiting request's unscored strides last until ReleaseCredits is called with the
// result. Call it after Discount.
func (l *LoadBalancer) KeepCredits(p *Prompt, candidates []Candidate) (strides []uint64) {
	if p.SkipsCache {
		return nil
	}
	var indexed int32
	for i := range candidates {
		indexed = max(indexed, candidates[i].indexed)
	}
	c := &l.credits
	if c.wanted == nil {
		c.wanted = map[uint64]int{}
	}
	strides = p.beyond(int(indexed))
	for _, stride := range strides {
		c.wanted[stride]++
	}
	return strides
}

// ReleaseCredits ends what KeepCredits has begun.
func (l *LoadBalancer) ReleaseCredits(strides []uint64) {
	c := &l.credits
	for _, stride := range strides {
		c.wanted[stride]--
		if c.wanted[stride] > 0 {
			continue
		}
		delete(c.wanted, stride)
		holders := c.holders[stride]
		for i := range holders {
			holders[i].kept = false
		}
		c.prune(stride, holders)
	}
}
