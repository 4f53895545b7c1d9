package policy

import (
	"slices"
	"time"
)

const (
	// eventDelay is how long a credit outlives its request. It covers the engine's last
	// events and a query that was sent before they arrived.
	eventDelay = 2 * time.Second
	// maxCredits bounds the credited checkpoints. Further requests get no credit.
	maxCredits = 1 << 17
)

// credits holds the prefixes that ranks are about to cache and the index cannot report yet.
type credits struct {
	holders  map[uint64][]holder // by checkpoint
	granted  int
	expiring []expiry // by time
}

type holder struct {
	load     *Load
	requests int
}

type expiry struct {
	at          time.Duration
	load        *Load
	checkpoints []uint64
}

// apply raises each candidate to the longest prefix of p that it is credited with, and returns the
// highest score before that.
func (c *credits) apply(p *Prompt, candidates []Candidate) (longest int) {
	var marked []*Load
	for i, checkpoint := range p.checkpoints {
		for _, h := range c.holders[checkpoint] {
			if h.load.credited == 0 {
				marked = append(marked, h.load)
			}
			h.load.credited = int32((i + 1) * Stride)
		}
	}
	for i := range candidates {
		c := &candidates[i]
		c.indexed, c.Awaited, longest = int32(c.Cached), 0, max(longest, c.Cached)
		if marked != nil { // otherwise a cache miss for each candidate is spared
			c.Awaited = max(c.Load.credited-c.indexed, 0)
			c.Cached += int(c.Awaited)
		}
	}
	for _, load := range marked {
		load.credited = 0
	}
	return longest
}

// grant returns the checkpoints that it credited.
func (c *credits) grant(load *Load, checkpoints []uint64) []uint64 {
	checkpoints = checkpoints[:min(len(checkpoints), maxCredits-c.granted)]
	if c.holders == nil {
		c.holders = map[uint64][]holder{}
	}
	for _, checkpoint := range checkpoints {
		if holders, i := c.find(checkpoint, load); i >= 0 {
			holders[i].requests++
		} else {
			c.holders[checkpoint] = append(holders, holder{load, 1})
		}
	}
	c.granted += len(checkpoints)
	return slices.Clone(checkpoints) // a subslice would keep the whole prompt's checkpoints alive
}

// find returns a checkpoint's holders, and the position of load among them or -1.
func (c *credits) find(checkpoint uint64, load *Load) ([]holder, int) {
	holders := c.holders[checkpoint]
	return holders, slices.IndexFunc(holders, func(h holder) bool { return h.load == load })
}

func (c *credits) revoke(load *Load, checkpoints []uint64) {
	for _, checkpoint := range checkpoints {
		holders, i := c.find(checkpoint, load)
		switch {
		case holders[i].requests > 1:
			holders[i].requests--
		case len(holders) > 1:
			c.holders[checkpoint] = slices.Delete(holders, i, i+1)
		default:
			delete(c.holders, checkpoint)
		}
	}
	c.granted -= len(checkpoints)
}

func (c *credits) revokeAt(at time.Duration, load *Load, checkpoints []uint64) {
	if len(checkpoints) > 0 {
		c.expiring = append(c.expiring, expiry{at, load, checkpoints})
	}
}

func (c *credits) expire(now time.Duration) {
	for len(c.expiring) > 0 && c.expiring[0].at <= now {
		c.revoke(c.expiring[0].load, c.expiring[0].checkpoints)
		c.expiring[0] = expiry{}
		c.expiring = c.expiring[1:]
	}
}
