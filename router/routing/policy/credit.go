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
type credits struct {
	holders  map[uint64][]holder // by the hash of a stride
	granted  int
	expiring []expiry // by time
}

type holder struct {
	load     *Load
	requests int
}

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
			c.holders[stride] = append(holders, holder{load, 1})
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
		switch {
		case holders[i].requests > 1:
			holders[i].requests--
		case len(holders) > 1:
			c.holders[stride] = slices.Delete(holders, i, i+1)
		default:
			delete(c.holders, stride)
		}
	}
	c.granted -= len(strides)
}

func (c *credits) revokeAt(at time.Duration, load *Load, strides []uint64) {
	if len(strides) > 0 {
		c.expiring = append(c.expiring, expiry{at, load, strides})
	}
}

func (c *credits) expire(now time.Duration) {
	for len(c.expiring) > 0 && c.expiring[0].at <= now {
		c.revoke(c.expiring[0].load, c.expiring[0].strides)
		c.expiring[0] = expiry{}
		c.expiring = c.expiring[1:]
	}
}
