package ingest

import (
	"cmp"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/ancestry"
	"github.com/kvcluster/kvcluster/cluster/ingest/translate"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/transport/engine"
)

// Healing recovers blocks whose store events a slot has missed. An engine announces a hot block only once,
// so the slot would otherwise never index it. However, a device store in a full-attention group proves that
// all ancestors of its blocks are resident. A slot that has missed batches and sees an orphan therefore starts
// healing. It looks up each store's parent in the ancestry.Directory, which the healer populates, and claims
// the missing ancestors.

const (
	// healFor is how long a slot heals after the latest sign of missed blocks.
	healFor = 5 * time.Minute
	// maxProofs limits the unresolved proofs of a slot, and maxRemovals the hashes removed since the oldest
	// of them. At either limit the oldest proofs are dropped; a later store brings a new proof.
	maxProofs   = 256
	maxRemovals = 1 << 13
	// healAfterShed suspends healing after a memory limit has dropped blocks, so that it does not restore them.
	healAfterShed = time.Minute
)

// restorer is implemented by translators that support healing.
type restorer interface {
	Restore(translate.Chain, func(uint64) indexer.TierMask) translate.Outcome
}

// healState is the healing state of one incarnation. Only the loop goroutine uses it.
type healState struct {
	until    time.Time        // when healing ends; zero = not healing
	proofs   []proof          // proofs whose chain is still unknown, oldest first
	removals []uint64         // hashes removed from the device since the oldest proof
	version  uint64           // the directory's version when the proofs were last tried
	scheme   ancestry.Schemes // hash schemes that have resolved a chain of this engine; 0 = none yet
	prompts  uint64           // the healer's count of the group's prompts when healing began
	lora     bool             // the latest orphan has an adapter
	cleared  bool             // the device was cleared after the missed batches
	noPrefix bool             // the engine's hashes do not cover the prefix, so healing is impossible
	exact    bool             // the incarnation was inherited from a complete slot; see missedStores
}

// proof is evidence that the chain ending in parent was on the device. healState.removals[since:] lists the
// hashes that have been removed since then.
type proof struct {
	parent     uint64 // engine hash of the chain's last block
	lora, salt uint64 // namespace hashes; salt 0 = the event names none
	since      int
}

func (h *healState) active() bool { return !h.until.IsZero() }

// missedBatches reports whether the engine may hold blocks whose stores this incarnation never saw. It is
// conservative: it is also true for an inherited incarnation.
func (sl *slot) missedBatches() bool {
	st := sl.stream()
	late := st != nil && st.Missed()
	return (late || sl.missed) && !sl.heal.cleared
}

// startHealing starts or prolongs healing.
func (sl *slot) startHealing(now time.Time) {
	h := &sl.heal
	began := !h.active()
	h.until = now.Add(healFor)
	if began {
		h.prompts = sl.src.loop.m.healer.promptsOf(sl.src.group())
		sl.requestChains(now)
	}
}

// healEvent updates healing after an event was translated. before holds the counters from before the event.
func (sl *slot) healEvent(ev *engine.Event, before blockCounts) {
	h, after, now := &sl.heal, sl.blockCounts(), sl.lastBatch
	if sl.src.mooncake || ev.Backend != "" {
		sl.poolEvent(ev, now)
	}
	switch {
	case ev.Kind == engine.Cleared && ev.Tier.Mask().Has(indexer.Device):
		h.proofs, h.removals, h.cleared = nil, nil, true
	case !h.active() && after.orphaned == before.orphaned || !sl.missedBatches() && sl.complete():
	case ev.Tier != indexer.Device || sl.windowOnly(): // a window-only chain does not prove residency; see placeWindow
	case ev.Kind == engine.Removed:
		if after.unknown > before.unknown {
			sl.startHealing(now)
		}
		h.noteRemoval(ev.Hashes)
	case after.stored > before.stored && provesAncestors(ev):
		sl.healStore(ev, after.orphaned > before.orphaned, now)
	}
}

// blockCounts are the slot counters whose change shows the effect of an event.
type blockCounts struct{ stored, orphaned, unknown uint64 }

func (sl *slot) blockCounts() blockCounts {
	n := &sl.n
	return blockCounts{n.Stored + n.Claimed + n.Orphaned, n.Orphaned, n.Unknown}
}

// provesAncestors reports whether a store proves that its ancestors are resident. Stores of window and
// state-space groups do not, because those groups free blocks of running requests.
func provesAncestors(ev *engine.Event) bool {
	full, known := ev.SpecKind.PrefixIndexable()
	return ev.HasParent && !ev.Placeholder && (full || !known)
}

// newProof returns a proof, valid from now, for the chain that ends in last, in the namespace of ev.
func (sl *slot) newProof(last uint64, ev *engine.Event) proof {
	p := proof{parent: last, since: len(sl.heal.removals)}
	lora := cmp.Or(ev.LoraName, sl.reg.Lora)
	if lora == "" && ev.LoraID != 0 {
		lora = unnamedLora(ev.LoraID)
	}
	p.lora, p.salt = blockhash.Namespace(lora, ev.Salt)
	return p
}

// keep saves a proof until the directory knows its chain. It replaces an older proof of the same chain.
func (h *healState) keep(p proof) {
	h.proofs = slices.DeleteFunc(h.proofs, func(o proof) bool { return o.parent == p.parent })
	if len(h.proofs) == maxProofs {
		h.proofs = slices.Delete(h.proofs, 0, 1)
	}
	h.proofs = append(h.proofs, p)
}

// healStore claims the ancestors of a store, or saves the proof if the store is an orphan with an unknown chain.
func (sl *slot) healStore(ev *engine.Event, orphaned bool, now time.Time) {
	h, p := &sl.heal, sl.newProof(ev.Parent, ev)
	if orphaned {
		h.lora = ev.LoraName != "" || ev.LoraID != 0
		h.noPrefix = h.noPrefix || ancestry.IgnoresPrefix(ev.Hashes[0], ev.Tokens[:ev.BlockSize])
	}
	if !sl.restore(p, now) && orphaned && sl.tr.Lookup(p.parent) == translate.HashUnknown {
		h.keep(p)
	}
	if orphaned {
		sl.startHealing(now)
	}
}

// noteRemoval records device removals, so that saved proofs do not restore the removed blocks.
func (h *healState) noteRemoval(hashes []uint64) {
	if len(h.proofs) == 0 || len(hashes) > maxRemovals/2 {
		h.proofs, h.removals = h.proofs[:0], h.removals[:0]
		return
	}
	h.removals = append(h.removals, hashes...)
	if len(h.removals) <= maxRemovals {
		return
	}
	const drop = maxRemovals / 2
	h.removals = slices.Delete(h.removals, 0, drop)
	h.proofs = slices.DeleteFunc(h.proofs, func(p proof) bool { return p.since < drop })
	for i := range h.proofs {
		h.proofs[i].since -= drop
	}
}

func (sl *slot) scope(lora uint64) ancestry.Scope {
	_, salt := blockhash.Namespace("", sl.reg.Salt)
	return ancestry.NewScope(sl.src.group(), lora, salt)
}

func (sl *slot) mayRestore(now time.Time) bool {
	_, ok := sl.tr.(restorer)
	heir, inherits := sl.tr.(translate.Heir)
	return ok && !(inherits && heir.Inheriting()) && sl.phase == transfer.Active && !sl.heal.noPrefix &&
		now.Sub(sl.history.shedAt) > healAfterShed
}

// restore claims the blocks of a proof's chain that have not been removed since. It returns false if the chain
// is unknown or the slot may not heal now. The caller must have begun a translator batch.
func (sl *slot) restore(p proof, now time.Time) bool {
	l := sl.src.loop
	if !sl.mayRestore(now) || !l.m.healer.chains.Resolve(ancestry.Key{Scope: sl.scope(p.lora), Hash: p.parent}, &l.chain) {
		return false
	}
	if p.salt != 0 && p.salt != l.chain.Salt {
		return false
	}
	removed := make(map[uint64]bool)
	for _, h := range sl.heal.removals[p.since:] {
		removed[h] = true
	}
	sl.restoreChain(p.lora, func(h uint64) indexer.TierMask {
		if removed[h] {
			return 0
		}
		return indexer.Device.Mask()
	})
	return true
}

// restoreChain claims each block of loop.chain in the tiers that proved returns for its hash.
func (sl *slot) restoreChain(lora uint64, proved func(uint64) indexer.TierMask) {
	c := &sl.src.loop.chain
	out := sl.tr.(restorer).Restore(translate.Chain{Engines: c.Engines, Locals: c.Locals, Lora: lora, Salt: c.Salt}, proved)
	sl.heal.scheme |= c.Scheme
	sl.n.Healed += uint64(out.Stored + out.Claimed)
	sl.n.Attached += uint64(out.Attached)
	sl.n.Uncredited += uint64(out.Uncredited)
	sl.n.Shed += uint64(out.Shed)
	sl.src.markDirty()
}

// tickHealing applies proofs whose chains have become known.
func (sl *slot) tickHealing(now time.Time) {
	h, l := &sl.heal, sl.src.loop
	if !h.active() {
		return
	}
	if now.After(h.until) && len(sl.pool.unresolved) == 0 {
		h.until, h.proofs, h.removals = time.Time{}, nil, nil
		return
	}
	sl.requestChains(now)
	if !sl.mayRestore(now) {
		return
	}
	sl.tickPool()
	version := l.m.healer.chains.Version()
	if version == h.version || sl.since == indexer.MaxSince {
		return
	}
	h.version = version
	known := func(p proof) bool {
		return l.m.healer.chains.Has(ancestry.Key{Scope: sl.scope(p.lora), Hash: p.parent})
	}
	if slices.ContainsFunc(h.proofs, known) {
		sl.beginSynthetic()
		h.proofs = slices.DeleteFunc(h.proofs, func(p proof) bool { return sl.restore(p, now) })
		sl.endSynthetic()
	}
}

func (sl *slot) hashProfile() ancestry.Profile {
	s := sl.src
	return ancestry.Profile{
		Group: s.group(), BlockSize: int(s.spec.Group.BlockSize), Salt: sl.reg.Salt,
		Seed: cmp.Or(sl.reg.HashSeed, s.loop.cfg.HashSeed), Continued: sl.groups.recurrent && sl.windowOnly(),
	}
}

// requestChains requests the chains that the slot lacks from the healer. A request expires unless repeated.
func (sl *slot) requestChains(now time.Time) {
	s, h := sl.src, &sl.heal
	if h.noPrefix {
		return
	}
	r := chainRequest{
		at: now, incarnation: sl.reg.Life, slot: sl.reg.Slot, schemes: cmp.Or(h.scheme, ancestry.AllSchemes),
		profile: sl.hashProfile(), wanted: sl.wantedByPool(),
	}
	if !sl.bigram {
		r.schemes &^= ancestry.SGLangBigram
	}
	for _, p := range h.proofs {
		r.wanted = append(r.wanted, ancestry.Key{Scope: sl.scope(p.lora), Hash: p.parent})
	}
	s.loop.m.healer.request(sl, r)
}

// unhealed explains why the slot's orphans or pooled hashes are unresolved, and suggests a remedy.
func (sl *slot) unhealed(now time.Time) string {
	resend := `send each system prompt to a vLLM worker once with "vllm_xargs":{"kv_cache_report_mode":"full"}`
	if sl.reg.NoFullReports { // a report would be counted as a further physical copy
		resend = "clear the engine's prefix cache"
	}
	h := &sl.heal
	remedy := ", or " + resend
	if len(sl.pool.unresolved) > 0 {
		remedy = ""
	}
	switch {
	case len(sl.pool.unresolved) == 0 && !sl.missedBatches() && sl.complete() && !sl.windowOnly():
		return "no batch is known to be missing, so nothing is healed; " + resend
	case h.noPrefix:
		return "the engine's hashes do not cover the prefix; upgrade the engine or clear its prefix cache"
	case now.Sub(sl.history.shedAt) <= healAfterShed:
		return "healing is suspended while blocks are dropped for --memory-limit; raise the limit"
	case h.lora:
		return "the hashes of LoRA blocks cannot be recomputed and no other worker holds them; " + resend
	case h.scheme != 0:
		return "no query has contained these prefixes yet; they heal with the next one"
	case sl.src.loop.m.healer.promptsOf(sl.src.group()) == h.prompts:
		return "no other worker holds these hashes and no query with token_ids has arrived; query such a prompt by its tokens" + remedy
	}
	return "no other worker holds these hashes and hashing the queried tokens does not reproduce them; if the engine sets PYTHONHASHSEED, pass its value as --engine-hash-seed" + remedy
}
