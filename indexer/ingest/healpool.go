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

// A Mooncake master announces hashes without tokens or parents. The pool.Inventory knows which of them are loadable.
// The slot claims such a block once its chain is known, from a prompt or from a survey. A score ends at the first
// ancestor that is not loadable. The claim lasts until the block leaves the pool, whether or not an engine still holds it.

const (
	// maxPoolCandidates bounds the hashes that wait for ClaimPooled. Beyond it, a review of the inventory finds them.
	maxPoolCandidates = 1 << 16
	// maxTips bounds pooled.tips.
	maxTips = 1 << 14
	// resolveWithin is how long a new block may wait for its chain before it counts as Overdue. No query contains an
	// answer's blocks, so each answer waits for a survey. With the commit of the doubt, it is the bound on staleness.
	resolveWithin = 200 * time.Millisecond
)

// pooled is the pool state of one incarnation.
type pooled struct {
	*pool.Inventory                    // nil unless the slot is a pool
	candidates      []uint64           // loadable hashes that are not claimed, newest last
	tips            []uint64           // the last hashes of prompts, newest last
	tipCursor       uint64             // for Directory.Tips
	proposed        arrival            // of the oldest candidate
	awaited         map[uint64]arrival // recent candidates whose chains were not known
	survey          *survey
	dump            *ancestry.Dump // of the survey; nil = none
	leaves          []ancestry.Key // of dump, which have yet to be claimed
}

// arrival says when a block became loadable.
type arrival struct {
	at    time.Time
	after uint64 // the slot's batch before it
}

// SetPool makes the incarnation a pool's. wake may be called from any goroutine, when ClaimPooled has work.
func (sl *Healing) SetPool(inv *pool.Inventory, wake func()) {
	scope, _ := sl.poolScope()
	sl.pool = pooled{Inventory: inv, survey: &survey{wake: wake, scope: scope}, awaited: map[uint64]arrival{}}
}

func (sl *Healing) poolScope() (scope ancestry.Scope, lora uint64) {
	lora, _ = blockhash.Namespace(sl.Reg.Lora, "")
	return sl.scope(lora), lora
}

// poolSchemes returns the schemes that may have made the hashes in the pool's keys.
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

// SyncPooled gives a block the tiers from which it is loadable. It drops only those in mayLack, because the inventory
// need not know an inherited block. The caller must have begun a translator batch.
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

func (p *pooled) propose(hash uint64) {
	if len(p.candidates) < maxPoolCandidates {
		p.candidates = append(p.candidates, hash)
	} else if !p.Reviewing() {
		p.BeginReview()
	}
}

// retier adds tiers before it drops others, so that the block stays mapped.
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

// ReviewPooled compares about limit blocks of the inventory with the claims. The caller must have begun a translator batch.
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

// MayClaimPooled reports whether ClaimPooled can add blocks now. A pool's hashes are no sign of use, so a full node adds none.
func (sl *Healing) MayClaimPooled(now time.Time) bool { return sl.mayRestore(now) && !sl.full(now) }

// ClaimPooled claims loadable blocks whose chains are known, and visits about limit blocks. It reports whether it has
// more to do. Unless claim is true, it only passes a survey's sample to the inventory.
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
	steps int  // that are left
	open  bool // a translator batch has begun
}

func pop[T any](list *[]T) T {
	last := (*list)[len(*list)-1]
	*list = (*list)[:len(*list)-1]
	return last
}

// resolve puts the chain that ends in a hash into Loop.chain.
func (c *poolClaim) resolve(hash uint64) bool {
	l := c.Loop
	known := l.Healer.chains.Resolve(ancestry.Key{Scope: c.scope, Hash: hash}, &l.chain)
	c.steps -= 1 + len(l.chain.Engines)
	return known
}

// claimAnnounced begins with the newest hashes, whose chains have the others.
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

func (c *poolClaim) claimPrompts() {
	for p := &c.pool; len(p.tips) > 0 && c.steps > 0; {
		if c.resolve(pop(&p.tips)) {
			c.claimChain()
		}
	}
}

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

// claimChain claims the loadable blocks of Loop.chain. The translator maps a block only below a mapped one, so the
// ancestors that the pool lacks are claimed too, in the slowest tier, and dropped in the same batch. That leaves the
// state that their eviction would, and the blocks below count as soon as they are stored again.
func (c *poolClaim) claimChain() {
	p := &c.pool
	chain := &c.Loop.chain
	left := c.unclaimed(chain.Engines)
	if len(left) < len(chain.Engines) { // a survey has claimed them, and does not show the scheme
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

// unclaimed returns a chain from its first block that is not claimed.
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

// Overdue reports whether some Unresolved block is not merely recent.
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

// Resolved lowers a batch of the slot to one whose blocks, and all earlier ones, are claimed or Overdue.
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

// BeginSurvey has the healer read all engines of the group without its usual delays.
func (sl *Healing) BeginSurvey(now time.Time) {
	if sl.needsSurvey() && sl.Loop.Healer.running.Load() {
		sl.pool.survey.hurry()
		sl.requestChains(now)
	}
}

// Surveying reports whether the round of BeginSurvey is still in progress.
func (sl *Healing) Surveying() bool { return sl.needsSurvey() && sl.pool.survey.hurried() }

func (sl *Healing) needsSurvey() bool {
	if sl.pool.Inventory == nil {
		return false
	}
	return sl.pool.Contested() || sl.Unresolved() > 0
}

// WantSurvey shortens the delay before the next engine is read.
func (sl *Healing) WantSurvey() { sl.pool.survey.wanted.Store(true) }
