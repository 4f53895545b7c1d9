package ingest

import (
	"cmp"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/ingest/ancestry"
	"github.com/kvcluster/kvcluster/indexer/ingest/dump"
	"github.com/kvcluster/kvcluster/indexer/translate"
)

const (
	// HealFor is how long a slot heals after the latest sign of missed blocks.
	HealFor = 5 * time.Minute
	// maxProofs limits the unresolved proofs of a slot, and maxRemovals the hashes removed since the oldest of those
	// proofs. At either limit the oldest proofs are dropped; a later store brings a new proof.
	maxProofs   = 256
	maxRemovals = 1 << 13
	// fullFor is how long a slot counts as full after a memory limit has dropped its blocks.
	fullFor = time.Minute
)

// HealLoop has the healer and the buffers that the slots of one loop share.
type HealLoop struct {
	Healer *Healer
	Seed   string         // the first guess at the PYTHONHASHSEED of workers that are registered without one
	chain  ancestry.Chain // buffer for the chain that is being healed
	hash   [1]uint64      // buffer for a pooled block
}

// Healing recovers the blocks of one incarnation whose store events the slot has missed. An engine announces a block
// only once, however long it keeps the block, so the slot would never index a system prompt whose store it has missed.
//
// A device store in a full-attention group proves that the engine holds all ancestors of its blocks. A slot that has
// missed batches and sees an orphan therefore starts healing. It looks up the parent of each store in the
// ancestry.Directory, which gives the chain from the root to that parent, and claims the missing blocks. The node's
// Healer fills the directory from queried prompts and from the dumps of other slots.
//
// Mooncake's pools (healpool.go) and models without full attention (healwindow.go) get their chains in the same way.
type Healing struct {
	*SlotWriter
	Loop *HealLoop
	// Bigram is set once the engine has hashed blocks with look-ahead (EAGLE), and Recurrent once it has shown a Mamba
	// group. Both affect how a prompt is hashed.
	Bigram, Recurrent bool
	// Demand has the orphans since the latest dump. It is used if the engine can dump its cache and the slot lacks
	// blocks.
	Demand dump.Demand

	// The slot heals until the later of these times; zero = passed. until follows the signs of missed blocks. Before
	// gapsUntil, a mapped block may lack an ancestor whose claim has ended too early (missedcopies.go).
	until, gapsUntil time.Time

	restored bool             // see Restored
	lora     bool             // the latest orphan has an adapter
	noPrefix bool             // the engine's hashes do not cover the prefix, so healing is impossible
	scheme   ancestry.Schemes // hash schemes that have resolved a chain of this engine; 0 = none yet
	proofs   []proof          // proofs whose chain is still unknown, oldest first
	removals []uint64         // hashes removed from the device since the oldest proof
	version  uint64           // the directory's version when the proofs were last tried
	prompts  uint64           // the healer's count of the group's prompts when healing began
	debt     uint64           // blocks restored while full, less those that the engine has stored since
	pool     pooled           // used only for a Mooncake pool
	followed followedBlocks   // the Interpreter's, which must learn of the children that healing restores

	search     *seedSearch // nil until it is needed
	rootTested bool        // see testRoot

	discarded bool                       // the slot has dropped blocks of a reloaded adapter
	pending   map[string]*pendingDiscard // by adapter
}

// Active reports whether the slot is healing, in which case the caller must call Tick regularly. A pool is always
// healing.
func (sl *Healing) Active() bool { return sl.SawLoss() || sl.mayHaveGaps() || sl.pool.Inventory != nil }

// SawLoss reports whether the slot has had a sign of missed blocks within HealFor. Healing for gaps is no such sign,
// because the doubt about missed blocks causes that healing, and the two would renew each other.
func (sl *Healing) SawLoss() bool { return !sl.until.IsZero() }

func (sl *Healing) mayHaveGaps() bool { return !sl.gapsUntil.IsZero() }

// Restored reports whether healing may have claimed blocks since the previous call.
func (sl *Healing) Restored() bool {
	restored := sl.restored
	sl.restored = false
	return restored
}

// DropProofs forgets the waiting proofs. The caller must call it if removals may have been lost, because a proof could
// then restore blocks that the engine has evicted.
func (sl *Healing) DropProofs() { sl.proofs = nil }

// proof is evidence that the chain ending in parent was on the device. Healing.removals[since:] lists the
// hashes that have been removed since then.
type proof struct {
	parent     uint64 // engine hash of the chain's last block
	lora, salt uint64 // namespace hashes; salt 0 = the event names none
	since      int
}

// Start starts healing, or prolongs it, until HealFor after now.
func (sl *Healing) Start(now time.Time) { sl.prolong(&sl.until, now) }

// prolong sets until or gapsUntil to HealFor after now.
func (sl *Healing) prolong(end *time.Time, now time.Time) {
	began := !sl.Active()
	*end = now.Add(HealFor)
	if began {
		sl.prompts = sl.Loop.Healer.promptsOf(sl.group())
		sl.requestChains(now)
	}
}

// EventEffect says what the translator did with an event's blocks. Stored is set if any block was mapped, gained a tier
// or became an orphan. Orphaned is set if any became an orphan, and Unknown if the slot did not hold some block that
// the event refers to.
type EventEffect struct{ Stored, Orphaned, Unknown bool }

// Observe must be called after each translated event. An orphan, or the removal of an unknown block, starts healing if
// the slot may have missed stores. While the slot is healing, each device store is a proof of its ancestors, and each
// device removal limits the waiting proofs. For a slot that is not healing, an event without orphans has no further
// effect.
func (sl *Healing) Observe(ev *event.Event, effect EventEffect, now time.Time) {
	if effect.Stored && ev.Kind == event.Stored {
		sl.debt -= min(sl.debt, uint64(len(ev.Hashes)))
	}
	if !sl.rootTested && ev.Kind == event.Stored && !ev.HasParent {
		sl.testRoot(ev)
	}
	if effect.Orphaned && sl.Lacks {
		sl.Demand.Note(ev)
	}
	switch {
	case ev.Kind == event.Cleared && ev.Tier.Mask().Has(indexer.Device):
		sl.followed = followedBlocks{}
		sl.proofs = nil
		sl.removals = nil
		sl.discardPending()
		sl.Rebase(CacheReplaced)
		sl.Disordered = false // the slot is complete again, so it will notice another store below an evicted block
	case !sl.Active() && !effect.Orphaned:
	case ev.Tier != indexer.Device || sl.WindowOnly(): // a window-only chain does not prove residency; see PlaceWindow
	case sl.lacksNothing() && !sl.mayConcernDiscarded(ev):
		if effect.Orphaned && provesAncestors(ev) && !sl.skippedStores() {
			sl.Disordered = true
		}
	case ev.Kind == event.Removed:
		if effect.Unknown && !sl.full(now) {
			sl.Start(now)
		}
		for hashes := range slices.Chunk(ev.Hashes, maxRemovals/2) {
			sl.noteRemoval(hashes)
		}
	case !effect.Orphaned && sl.full(now) && !sl.mayHaveGaps(): // shedding drops only leaves, so it opens no gap
	case effect.Stored && provesAncestors(ev):
		sl.healStore(ev, effect.Orphaned, now)
	}
}

// lacksNothing reports whether the slot has seen every store, so that an orphan means that the engine has evicted the
// parent. A successor heals to be safe even if it has inherited a complete slot, because a loss may be newer than the
// inherited cursor. That exception ends if the engine is Disordered.
func (sl *Healing) lacksNothing() bool {
	return sl.Complete() && (!sl.MissedBatches() || sl.Disordered)
}

// skippedStores reports whether the node has discarded stores before they reached the translator.
func (sl *Healing) skippedStores() bool {
	skipped := &sl.N.Skipped
	return skipped[event.SkipMalformed]+skipped[event.SkipTokenCount]+skipped[event.SkipUnknownTag]+sl.N.WrongSizeBlocks > 0
}

// provesAncestors reports whether a store proves that its ancestors are resident. Stores of window and
// state-space groups do not, because those groups free blocks of running requests.
func provesAncestors(ev *event.Event) bool {
	full, known := ev.SpecKind.PrefixIndexable()
	hasTokens := !ev.Placeholder && ev.Locals == nil // healing needs them
	mayBeFull := full || !known
	return ev.HasParent && hasTokens && mayBeFull
}

// newProof returns a proof, valid from now, for the chain that ends in last, in the namespace of ev.
func (sl *Healing) newProof(last uint64, ev *event.Event) proof {
	p := proof{parent: last, since: len(sl.removals)}
	p.lora, p.salt = blockhash.Namespace(cmp.Or(sl.Lora(ev), sl.Reg.Lora), ev.Salt)
	return p
}

// keep saves a proof until the directory knows its chain. It replaces an older proof of the same chain.
func (sl *Healing) keep(p proof) {
	sl.proofs = slices.DeleteFunc(sl.proofs, func(o proof) bool { return o.parent == p.parent })
	if len(sl.proofs) == maxProofs {
		sl.proofs = slices.Delete(sl.proofs, 0, 1)
	}
	sl.proofs = append(sl.proofs, p)
}

// healStore claims the ancestors of a store, or saves the proof if the store is an orphan with an unknown chain.
func (sl *Healing) healStore(ev *event.Event, orphaned bool, now time.Time) {
	p := sl.newProof(ev.Parent, ev)
	if orphaned {
		sl.lora = ev.LoraName != "" || ev.LoraID != 0
		sl.noPrefix = sl.noPrefix || ancestry.IgnoresPrefix(ev.Hashes[0], ev.Tokens[:ev.BlockSize])
	}
	if !sl.restore(p, now) && orphaned && sl.Tr.Lookup(p.parent) == translate.HashUnknown {
		sl.keep(p)
	}
	if orphaned {
		sl.Start(now)
	}
}

// noteRemoval records device removals, so that the waiting proofs do not restore the removed blocks. It takes at most
// maxRemovals/2 hashes.
func (sl *Healing) noteRemoval(hashes []uint64) {
	if len(sl.proofs) == 0 {
		sl.proofs = sl.proofs[:0]
		sl.removals = sl.removals[:0]
		return
	}
	sl.removals = append(sl.removals, hashes...)
	if len(sl.removals) <= maxRemovals {
		return
	}
	const drop = maxRemovals / 2
	sl.removals = slices.Delete(sl.removals, 0, drop)
	sl.proofs = slices.DeleteFunc(sl.proofs, func(p proof) bool { return p.since < drop })
	for i := range sl.proofs {
		sl.proofs[i].since -= drop
	}
}

// scope returns the scope of the slot's engine hashes under an adapter, which is given by its hash.
func (sl *Healing) scope(lora uint64) ancestry.Scope {
	_, salt := blockhash.Namespace("", sl.Reg.Salt)
	return ancestry.NewScope(sl.group(), lora, salt)
}

// unprovable reports whether the engine's stores do not prove which ancestors it holds.
func (sl *Healing) unprovable() bool { return sl.noPrefix || sl.Disordered }

// mayRestore reports whether healing may claim blocks now. It may not during the replay after a failover, in which the
// slot's changes have no valid applied position.
func (sl *Healing) mayRestore(now time.Time) bool {
	if sl.Tr == nil || sl.unprovable() {
		return false
	}
	return !sl.Inheriting() && sl.Phase == SlotActive && !sl.throttled(now)
}

// full reports whether a memory limit has dropped blocks of the slot within fullFor.
func (sl *Healing) full(now time.Time) bool { return now.Sub(sl.ShedAt) <= fullFor }

// throttled reports whether healing must pause, so that a full slot does not drop and restore the same blocks in a
// cycle. Such a slot may restore as many blocks as its engine stores, plus half of its own size.
func (sl *Healing) throttled(now time.Time) bool {
	if sl.debt == 0 || !sl.full(now) {
		return false
	}
	return sl.Tr != nil && sl.debt > sl.Size(nil)/2
}

// restore claims the blocks of a proof's chain that have not been removed since. It returns false if the chain
// is unknown or the slot may not heal now. The caller must have begun a translator batch.
func (sl *Healing) restore(p proof, now time.Time) bool {
	l := sl.Loop
	if !sl.mayRestore(now) || !l.Healer.chains.Resolve(ancestry.Key{Scope: sl.scope(p.lora), Hash: p.parent}, &l.chain) {
		return false
	}
	if p.salt != 0 && p.salt != l.chain.Salt {
		return false
	}
	removed := make(map[uint64]bool)
	for _, h := range sl.removals[p.since:] {
		removed[h] = true
	}
	before := sl.N.Healed
	sl.restoreChain(p.lora, func(h uint64) indexer.TierMask {
		if removed[h] {
			return 0
		}
		return indexer.Device.Mask()
	})
	if sl.full(now) {
		sl.debt += sl.N.Healed - before
	}
	return true
}

// restoreChain claims each block of HealLoop.chain in the tiers that proved returns for its hash.
func (sl *Healing) restoreChain(lora uint64, proved func(uint64) indexer.TierMask) {
	c := &sl.Loop.chain
	out := sl.Tr.Restore(translate.Chain{Engines: c.Engines, Locals: c.Locals, Lora: lora, Salt: c.Salt}, proved)
	for i := 1; i < len(c.Engines) && out.Stored > 0 && sl.followed.blocks != nil; i++ {
		sl.followed.noteChild(c.Engines[i-1], c.Engines[i])
	}
	sl.scheme |= c.Scheme
	sl.N.Healed += uint64(out.Stored + out.Claimed)
	sl.N.Attached += uint64(out.Attached)
	sl.N.Uncredited += uint64(out.Uncredited)
	sl.N.Shed += uint64(out.Shed)
	sl.restored = true
}

// Tick applies the waiting proofs whose chains the healer has found, and renews the request for the others. It ends
// healing once HealFor has passed without a new sign of missed blocks.
func (sl *Healing) Tick(now time.Time) {
	l := sl.Loop
	if !sl.Active() {
		return
	}
	if now.After(sl.until) {
		sl.until = time.Time{}
	}
	if now.After(sl.gapsUntil) {
		sl.gapsUntil = time.Time{}
	}
	if !sl.Active() {
		sl.proofs = nil
		sl.removals = nil
		return
	}
	sl.requestChains(now)
	if !sl.mayRestore(now) {
		return
	}
	version := l.Healer.chains.Version()
	if version == sl.version {
		return
	}
	sl.version = version
	known := func(p proof) bool {
		return l.Healer.chains.Has(ancestry.Key{Scope: sl.scope(p.lora), Hash: p.parent})
	}
	if slices.ContainsFunc(sl.proofs, known) {
		sl.BeginSynthetic()
		sl.proofs = slices.DeleteFunc(sl.proofs, func(p proof) bool { return sl.restore(p, now) })
		sl.Flush()
		sl.restored = true
	}
}

// requestChains tells the healer which chains the slot lacks, and how to hash prompts for its engine. A request expires
// after requestLifetime, so Tick repeats it.
func (sl *Healing) requestChains(now time.Time) {
	if sl.unprovable() || sl.throttled(now) {
		return
	}
	if sl.full(now) && len(sl.proofs) == 0 && !sl.mayHaveGaps() && !sl.WindowOnly() {
		return // a full node has no memory for chains that it may never need
	}
	r := chainRequest{
		at:          now,
		incarnation: sl.Reg.Incarnation,
		slot:        sl.Reg.Slot,
		schemes:     cmp.Or(sl.scheme, ancestry.AllSchemes),
		profile:     sl.hashProfile(),
	}
	if sl.pool.Inventory != nil {
		r.schemes = sl.poolSchemes()
		r.survey = sl.pool.survey
	} else if sl.scheme == 0 {
		r.search = sl.seedSearch()
	}
	if !sl.Bigram && (sl.pool.Inventory == nil || !sl.Source.Group.Bigram) {
		r.schemes &^= ancestry.SGLangBigram
	}
	for _, p := range sl.proofs {
		r.wanted = append(r.wanted, ancestry.Key{Scope: sl.scope(p.lora), Hash: p.parent})
	}
	sl.Loop.Healer.request(sl.SlotWriter, r)
}

// Unhealed explains why the slot's orphans or pooled hashes are unresolved, and suggests a remedy.
func (sl *Healing) Unhealed(now time.Time) string {
	resend := `send each system prompt to a vLLM worker once with "vllm_xargs":{"kv_cache_report_mode":"full"}`
	if sl.Reg.NoFullReports { // a report would be counted as a further physical copy
		resend = "clear the engine's prefix cache"
	}
	remedy := ", or " + resend
	pooled := sl.Unresolved() > 0
	if pooled {
		remedy = ""
	}
	needsChains := pooled || sl.WindowOnly() // even if no batch is missing
	switch {
	case !needsChains && sl.lacksNothing() && !sl.discarded:
		return "no batch is known to be missing, so nothing is healed; " + resend
	case sl.Disordered:
		return "the engine has stored blocks below evicted ones, so its stores prove no ancestors; " + resend
	case sl.noPrefix:
		return "the engine's hashes do not cover the prefix; upgrade the engine or clear its prefix cache"
	case sl.throttled(now), sl.full(now) && (sl.Dumps || pooled):
		return "healing is limited while blocks are dropped; raise the memory budget or --memory-limit, or add nodes"
	case sl.lora:
		return "the hashes of LoRA blocks cannot be recomputed and no other worker holds them; " + resend
	case sl.scheme != 0:
		return "no query has contained these prefixes yet; they heal with the next one"
	case sl.Loop.Healer.promptsOf(sl.group()) == sl.prompts:
		return "no other worker holds these hashes and no query with token_ids has arrived; query such a prompt by its tokens" + remedy
	}
	return "no other worker holds these hashes and hashing the queried tokens does not reproduce them; " +
		"if the engine sets a PYTHONHASHSEED that is no small number, pass its value as --engine-hash-seed" + remedy
}
