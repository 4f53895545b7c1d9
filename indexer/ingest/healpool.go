package ingest

import (
	"maps"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/ingest/ancestry"
	"github.com/kvcluster/kvcluster/indexer/ingest/pool"
	"github.com/kvcluster/kvcluster/indexer/translate"
)

// A Mooncake master announces hashes without tokens or parents, so its events cannot be translated directly. The
// pool.Inventory knows which of the hashes are loadable, which means that the pool has all parts of the block. The slot
// claims a loadable block once its chain is known, from a queried prompt or from a survey of the engines
// (healsurvey.go).
//
// A score ends at the first ancestor that is not loadable. A claim lasts until the block leaves the pool, whether or
// not an engine still holds the block.

const (
	// maxPoolCandidates bounds the hashes that wait for ClaimPooled. Beyond it, a review of the inventory finds them.
	maxPoolCandidates = 1 << 16
	// maxTips bounds pooled.tips.
	maxTips = 1 << 14
	// resolveWithin is how long a new block may wait for its chain before it counts as Overdue. The blocks of a
	// generated answer are in no query yet, so they always wait for a survey. This time, plus the time to commit the
	// doubt, bounds how long a pool's score can be too low without a doubt.
	resolveWithin = 200 * time.Millisecond
)

// pooled is the state of healing for a pool's incarnation.
type pooled struct {
	*pool.Inventory                    // nil unless the slot is a pool
	candidates      []uint64           // loadable hashes that are not claimed, newest last
	tips            []uint64           // the last hashes of prompts, newest last
	tipCursor       uint64             // for Directory.Tips
	proposed        arrival            // when the oldest candidate became loadable
	awaited         map[uint64]arrival // recent candidates whose chains were not known
	survey          *survey
	dump            *ancestry.Dump // the survey's dump that is being claimed; nil = none
	leaves          []ancestry.Key // the leaves of dump whose chains have yet to be claimed
}

// arrival says when a block became loadable.
type arrival struct {
	at    time.Time
	after uint64 // the slot's last batch before that
}

// SetPool makes the slot index the blocks of an inventory. Any goroutine may call wake, which it does when ClaimPooled
// has work.
func (sl *Healing) SetPool(inv *pool.Inventory, wake func()) {
	scope, _ := sl.poolScope()
	sl.pool = pooled{Inventory: inv, survey: &survey{wake: wake, scope: scope}, awaited: map[uint64]arrival{}}
}

func (sl *Healing) poolScope() (scope ancestry.Scope, lora uint64) {
	lora, _ = blockhash.Namespace(sl.Reg.Lora, "")
	return sl.scope(lora), lora
}

// poolSchemes returns the hash schemes that may have produced the hashes in the pool's keys. The form of the keys shows
// the family of engines. Once a scheme of a family has resolved a chain, that family's other schemes are omitted.
func (sl *Healing) poolSchemes() (schemes ancestry.Schemes) {
	families := sl.pool.Families()
	for family, possible := range map[pool.Family]ancestry.Schemes{
		pool.Plain:  ancestry.AllSchemes,
		pool.VLLM:   ancestry.VLLMSchemes,
		pool.SGLang: ancestry.SGLang | ancestry.SGLangBigram,
	} {
		switch {
		case families&family == 0:
		case sl.scheme&possible != 0:
			schemes |= sl.scheme & possible
		default:
			schemes |= possible
		}
	}
	if families == 0 { // the first prompts precede the first keys
		return ancestry.AllSchemes
	}
	return schemes
}

// SyncPooled updates the claims of one block to tiers, the tiers from which it is loadable now. A block that is not
// mapped becomes a candidate for ClaimPooled. Only the tiers in mayLack are dropped, because the inventory may not know
// that an inherited block is in the others. The caller must have begun a translator batch.
func (sl *Healing) SyncPooled(hash uint64, tiers, mayLack indexer.TierMask, now time.Time) {
	p := &sl.pool
	if sl.Tr.Lookup(hash) == translate.HashUnknown {
		if tiers != 0 {
			if len(p.candidates) == 0 {
				p.proposed = arrival{now, max(sl.Seq, 1) - 1}
			}
			p.propose(hash)
		}
		return
	}
	sl.retier(hash, tiers, mayLack)
}

// propose queues a hash for ClaimPooled. If the queue is full, a review of the whole inventory will find the hash.
func (p *pooled) propose(hash uint64) {
	if len(p.candidates) < maxPoolCandidates {
		p.candidates = append(p.candidates, hash)
	} else if !p.Reviewing() {
		p.BeginReview()
	}
}

// retier claims tiers for a mapped block, and drops the other tiers in mayLack. It claims first, so that the block
// stays mapped in between.
func (sl *Healing) retier(hash uint64, tiers, mayLack indexer.TierMask) {
	one := sl.Loop.hash[:]
	one[0] = hash
	for tier := range indexer.Tier(indexer.NumTiers) {
		if tiers.Has(tier) {
			out := sl.Tr.Store(translate.Store{Tier: tier, Engines: one, Placeholder: true, Count: translate.CountNever})
			sl.N.Claimed += uint64(out.Claimed)
		}
	}
	for tier := range indexer.Tier(indexer.NumTiers) {
		if (mayLack &^ tiers).Has(tier) {
			sl.N.Dropped += uint64(sl.Tr.Remove(tier, one).Dropped)
		}
	}
}

// ReviewPooled compares the next limit blocks of the inventory with the slot's claims. It corrects the tiers of mapped
// blocks, and queues the other loadable blocks if the directory knows them. The caller must have begun a translator
// batch.
func (sl *Healing) ReviewPooled(limit int) {
	p := &sl.pool
	scope, _ := sl.poolScope()
	chains := &sl.Loop.Healer.chains
	mayLack := indexer.TierMask(0)
	if p.Changed() {
		mayLack = indexer.AllTiers.Mask()
	}
	p.Review(func(hash uint64, tiers indexer.TierMask) bool {
		switch {
		case sl.Tr.Lookup(hash) != translate.HashUnknown:
			sl.retier(hash, tiers, mayLack)
		case tiers != 0 && len(p.candidates) < 2*maxPoolCandidates && chains.Has(ancestry.Key{Scope: scope, Hash: hash}):
			p.candidates = append(p.candidates, hash)
		}
		limit--
		return limit > 0
	})
	sl.restored = true
}

// MayClaimPooled reports whether ClaimPooled may add blocks now. A block's presence in a pool does not show that it is
// in use, so a slot that a memory limit has made full adds none.
func (sl *Healing) MayClaimPooled(now time.Time) bool { return sl.mayRestore(now) && !sl.full(now) }

// ClaimPooled claims the loadable blocks whose chains are known: newly announced blocks, then those of queried prompts,
// then those of a survey. It visits about limit blocks, and reports whether it has more to do. If claim is false, it
// only passes a survey's sample to the inventory.
func (sl *Healing) ClaimPooled(limit int, claim bool) (more bool) {
	p := &sl.pool
	c := poolClaim{Healing: sl, steps: limit}
	c.scope, c.lora = sl.poolScope()
	if claim {
		p.tips, p.tipCursor = sl.Loop.Healer.chains.Tips(p.tips, c.scope, p.tipCursor)
		p.tips = p.tips[max(0, len(p.tips)-maxTips):]
		c.claimAnnounced()
		c.claimPrompts()
	}
	c.claimSurveyed(claim)
	if c.open {
		sl.Flush()
	}
	return c.steps <= 0
}

// poolClaim is the state of one call of ClaimPooled.
type poolClaim struct {
	*Healing
	scope ancestry.Scope
	lora  uint64
	steps int  // the number of blocks that may still be visited
	open  bool // a translator batch has begun
}

func pop[T any](list *[]T) T {
	last := (*list)[len(*list)-1]
	*list = (*list)[:len(*list)-1]
	return last
}

// resolve puts the chain that ends in a hash into Loop.chain, and reports whether the directory knows that chain.
func (c *poolClaim) resolve(hash uint64) bool {
	l := c.Loop
	known := l.Healer.chains.Resolve(ancestry.Key{Scope: c.scope, Hash: hash}, &l.chain)
	c.steps -= 1 + len(l.chain.Engines)
	return known
}

// claimAnnounced claims the chains of the candidates. It begins with the newest, whose chains usually contain the older
// ones. A candidate with an unknown chain waits for a survey.
func (c *poolClaim) claimAnnounced() {
	p := &c.pool
	for len(p.candidates) > 0 && c.steps > 0 {
		hash := pop(&p.candidates)
		c.steps--
		switch {
		case !c.lacks(hash):
		case c.resolve(hash):
			c.claimChain()
		default:
			p.survey.wanted.Store(true)
			if len(p.awaited) < maxPoolCandidates {
				p.awaited[hash] = p.proposed
				p.survey.awaited.Store(true)
			}
		}
	}
}

// lacks reports whether a block is loadable and not claimed.
func (sl *Healing) lacks(hash uint64) bool {
	return sl.Tr.Lookup(hash) != translate.HashHeld && sl.pool.Tiers(hash) != 0
}

// claimPrompts claims the loadable blocks of the prompts that the healer has hashed.
func (c *poolClaim) claimPrompts() {
	for p := &c.pool; len(p.tips) > 0 && c.steps > 0; {
		if c.resolve(pop(&p.tips)) {
			c.claimChain()
		}
	}
}

// claimSurveyed takes the survey's next dump, passes its sample to the inventory, and claims the chain of each of its
// leaves. A large dump takes several calls.
func (c *poolClaim) claimSurveyed(claim bool) {
	p := &c.pool
	if p.dump == nil {
		next := p.survey.take()
		if next == nil {
			return
		}
		if !next.Failed {
			p.Witness(next.engine, next.sample)
		}
		p.dump = next.Dump
		p.leaves = next.Leaves
	}
	if !claim {
		p.leaves = nil
	}
	healed := c.N.Healed
	for chain := &c.Loop.chain; len(p.leaves) > 0 && c.steps > 0; {
		leaf := pop(&p.leaves)
		known := leaf.Scope == c.scope && p.dump.Resolve(leaf, chain)
		c.steps--
		if known {
			c.steps -= len(chain.Engines)
			c.claimChain()
		}
	}
	if c.N.Healed > healed {
		p.survey.gained.Store(true)
	}
	if len(p.leaves) == 0 {
		p.dump = nil
		p.leaves = nil
		p.survey.release()
	}
}

// claimChain claims the loadable blocks of Loop.chain. The translator maps a block only below a mapped parent, so the
// ancestors that the pool lacks are claimed too, in the slowest tier, and are dropped again in the same batch. The
// result is the same as if the pool had evicted those ancestors: the blocks below them count as soon as the ancestors
// are stored again.
func (c *poolClaim) claimChain() {
	p := &c.pool
	chain := &c.Loop.chain
	left := c.unclaimed(chain.Engines)
	if len(left) < len(chain.Engines) { // a survey may have claimed these blocks, and a dump does not show the scheme
		c.scheme |= chain.Scheme
	}
	p.Vouch(left)
	end := len(chain.Engines)
	claimed := end - len(left)
	for end > claimed && !c.lacks(chain.Engines[end-1]) {
		end--
	}
	if end == claimed {
		return
	}
	chain.Engines = chain.Engines[:end]
	chain.Locals = chain.Locals[:end]
	if !c.open {
		c.open = true
		c.Used = true
		c.BeginSynthetic()
	}
	var holes []uint64
	c.restoreChain(c.lora, func(hash uint64) indexer.TierMask {
		tiers := p.Tiers(hash)
		if tiers == 0 && c.Tr.Lookup(hash) == translate.HashUnknown {
			holes = append(holes, hash)
			return indexer.External.Mask()
		}
		return tiers
	})
	if len(holes) > 0 {
		c.N.Healed -= uint64(c.Tr.Remove(indexer.External, holes).Dropped)
	}
}

// unclaimed returns the part of a chain that begins with its first unclaimed block.
func (c *poolClaim) unclaimed(chain []uint64) []uint64 {
	for len(chain) > 0 && c.Tr.Lookup(chain[0]) == translate.HashHeld {
		chain = chain[1:]
	}
	return chain
}

// Unresolved returns the number of loadable blocks that are not claimed.
func (sl *Healing) Unresolved() uint64 {
	if sl.pool.Inventory == nil || sl.Tr == nil {
		return 0
	}
	loadable := sl.pool.Loadable()
	return loadable - min(loadable, sl.Tr.Stats().Mapped)
}

// Overdue reports whether some Unresolved block has waited for its chain for longer than resolveWithin, or is not
// awaited at all. The pool's scores may then be too low.
func (sl *Healing) Overdue(now time.Time) bool {
	p := &sl.pool
	maps.DeleteFunc(p.awaited, func(hash uint64, a arrival) bool {
		return now.Sub(a.at) >= resolveWithin || sl.Tr == nil || !sl.lacks(hash)
	})
	p.survey.awaited.Store(len(p.awaited) > 0)
	return sl.Unresolved() > uint64(len(p.awaited))
}

// NextOverdue returns the time at which Overdue can next become true without an event, or the zero time.
func (sl *Healing) NextOverdue() (next time.Time) {
	for _, a := range sl.pool.awaited {
		if due := a.at.Add(resolveWithin); next.IsZero() || due.Before(next) {
			next = due
		}
	}
	return next
}

// HasCandidates reports whether ClaimPooled has new blocks to try.
func (sl *Healing) HasCandidates() bool { return len(sl.pool.candidates) > 0 }

// Resolved returns the latest batch, at most seq, up to which every loadable block is either claimed or Overdue.
func (sl *Healing) Resolved(seq uint64, now time.Time) uint64 {
	p := &sl.pool
	if len(p.candidates) > 0 && now.Sub(p.proposed.at) < resolveWithin {
		seq = min(seq, p.proposed.after)
	}
	for _, a := range p.awaited {
		seq = min(seq, a.after)
	}
	return seq
}

// BeginSurvey has the healer dump all engines of the index group in one round, without its usual delays.
func (sl *Healing) BeginSurvey(now time.Time) {
	if sl.needsSurvey() && sl.Loop.Healer.running.Load() {
		sl.pool.survey.hurry()
		sl.requestChains(now)
	}
}

// Surveying reports whether the round of BeginSurvey is still in progress.
func (sl *Healing) Surveying() bool { return sl.needsSurvey() && sl.pool.survey.hurried() }

// needsSurvey reports whether the pool has unclaimed blocks, or needs the engines' samples to choose a layout.
func (sl *Healing) needsSurvey() bool {
	if sl.pool.Inventory == nil {
		return false
	}
	return sl.pool.Contested() || sl.Unresolved() > 0
}

// WantSurvey shortens the delay before the survey dumps the next engine.
func (sl *Healing) WantSurvey() { sl.pool.survey.wanted.Store(true) }
