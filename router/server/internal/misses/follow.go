package misses

import (
	"context"
	"slices"
	"sync/atomic"
	"time"
)

// A query does not show that a worker then stores its prompt: the engine may refuse the request, or compute other
// tokens. So a node follows some of the prompts that miss. It reads the index again, at doubling intervals, until the
// prompt is held. The keeper thus knows which blocks can be evicted.

// Probe returns the leading blocks of a prompt that any worker holds now.
type Probe func(context.Context, *Query) uint32

const (
	// A node's models share these numbers of prompts to follow: per batch, and at once.
	followsPerNode, followBurst = 4, 64
	// A larger cluster shares the prompts of fullFollowers nodes, as it does their samples. A read may ask every owner,
	// so the work for all of them would otherwise grow with the square of the nodes.
	fullFollowers = samplesPerKeeper / samplesPerNode
	// The first read follows the query by about the time that the model's prompts take to be stored, within these
	// bounds. A small cache may lose a prompt within a second.
	minFollowDelay, maxFollowDelay = 2 * time.Millisecond, time.Second
	// maxFollowTime allows for an engine's queue and a long prefill.
	maxFollowTime = time.Minute
	// maxFollowedHashes bounds the memory. A prompt counts for minFollowCost or more, which bounds their number.
	maxFollowedHashes, minFollowCost = 1 << 20, 1 << 10
)

// foundBlock is a sampled block that a read has found held.
type foundBlock struct {
	Chain  uint32 `msgpack:"chain"`
	Millis uint32 `msgpack:"millis"` // as in a sample
}

// followedPrompt is a prompt of which a part has not been found yet.
type followedPrompt struct {
	Query
	queried, due time.Time
	held         uint32 // the most blocks that the query or a read has found
	reads        int
}

func followCost(q *Query) int64 { return int64(max(len(q.Hashes)+len(q.SecondPath), minFollowCost)) }

// follower reads the index for the followed prompts of all models.
type follower struct {
	probe      Probe
	observerOf func(*Query) *observer
	cost       atomic.Int64         // of the admitted prompts
	admitted   chan *followedPrompt // never full, because cost is bounded
}

func newFollower(probe Probe, observerOf func(*Query) *observer) *follower {
	return &follower{probe: probe, observerOf: observerOf, admitted: make(chan *followedPrompt, maxFollowedHashes/minFollowCost)}
}

// admit copies a prompt, unless too many are being followed.
func (f *follower) admit(q *Query, delay time.Duration) bool {
	if f.cost.Add(followCost(q)) > maxFollowedHashes {
		f.cost.Add(-followCost(q))
		return false
	}
	now := time.Now()
	p := &followedPrompt{queried: now, due: now.Add(delay), held: q.matched()}
	p.Query = Query{
		Group:      q.Group,
		Hashes:     slices.Clone(q.Hashes),
		SecondPath: slices.Clone(q.SecondPath),
		Sequence:   q.Sequence,
		Held:       q.Held,
		Partial:    q.Partial,
	}
	f.admitted <- p
	return true
}

func (f *follower) run(ctx context.Context) {
	var prompts []*followedPrompt // by due time
	schedule := func(p *followedPrompt) {
		i, _ := slices.BinarySearchFunc(prompts, p, func(a, b *followedPrompt) int { return a.due.Compare(b.due) })
		prompts = slices.Insert(prompts, i, p)
	}
	for {
		var due <-chan time.Time
		if len(prompts) > 0 {
			due = time.After(time.Until(prompts[0].due))
		}
		select {
		case <-ctx.Done():
			return
		case p := <-f.admitted:
			schedule(p)
		case <-due:
			p := prompts[0]
			prompts = slices.Delete(prompts, 0, 1)
			if again := f.read(ctx, p); again {
				schedule(p)
			}
		}
	}
}

// read passes on what the index now holds of a prompt, and sets the time of the next read if one is needed.
func (f *follower) read(ctx context.Context, p *followedPrompt) (again bool) {
	held := min(f.probe(ctx, &p.Query), uint32(len(p.Hashes)))
	p.reads++
	o := f.observerOf(&p.Query)
	if held > p.held {
		o.noteFound(p, held)
		p.held = held
	}
	age := time.Since(p.queried)
	if int(p.held) < len(p.Hashes) && age < maxFollowTime {
		p.due = p.queried.Add(min(2*age, maxFollowTime))
		return true
	}
	o.endFollow(p)
	f.cost.Add(-followCost(&p.Query))
	return false
}

// following is an observer's part in following prompts. The zero value follows none.
type following struct {
	follower *follower
	members  int           // the nodes that follow prompts
	credit   float64       // the prompts that it may follow now
	delay    time.Duration // before a prompt's first read
}

func (f *following) earn(prompts float64, models int) {
	share := fullFollowers / float64(max(f.members, fullFollowers)*models)
	f.credit = min(f.credit+prompts*share, max(followBurst*share, 1))
}

// seek follows a prompt with a missed sample if the credit allows it, and then marks the samples.
func (f *following) seek(q *Query, samples []sample) {
	if f.credit < 1 || f.follower == nil || samples[len(samples)-1].Flags&isHeld != 0 || !f.follower.admit(q, f.delay) {
		return
	}
	f.credit--
	for i := range samples {
		samples[i].Flags |= isSought
	}
}

// noteFound adds the sampled blocks between a prompt's earlier held length and the new one to the batch.
func (o *observer) noteFound(p *followedPrompt, held uint32) {
	var chains []uint32
	highest := highestOf(o.level.Load())
	var b block
	for i, hash := range p.Hashes[:held] {
		b = b.next(hash)
		if i >= int(p.held) && b.content <= highest {
			chains = append(chains, shorten(b.chain))
		}
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	millis := uint32(time.Since(o.began).Milliseconds())
	for _, chain := range chains {
		o.current.Found = append(o.current.Found, foundBlock{chain, millis})
	}
}

// endFollow counts a prompt's result. It also moves the delay towards the median time to a store, which spares reads.
// If nothing was found, the first read may have been too late.
func (o *observer) endFollow(p *followedPrompt) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if p.reads > 1 && int(p.held) == len(p.Hashes) {
		o.following.delay = min(2*o.following.delay, maxFollowDelay)
	} else {
		o.following.delay = max(o.following.delay/2, minFollowDelay)
	}
	if !p.Partial { // its tokens are unknown already
		o.current.Totals.Sought += uint64(len(p.Hashes)) - uint64(p.matched())
		o.current.Totals.Unfound += uint64(len(p.Hashes)) - uint64(p.held)
	}
}
