package ingest

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/enginehash"
	"github.com/kvcluster/kvcluster/indexer/ingest/ancestry"
)

// To hash a prompt as vLLM does, healing needs the engine's PYTHONHASHSEED. vLLM does not publish the seed, but a known
// pair of tokens and hash, a witness, can test any guess. A slot tries the common seeds on its first root store. If
// none fits and the slot later lacks chains, the healer tries small numbers on that store and on queried prompts.

const (
	// DefaultHashSeed is HealLoop.Seed unless the user has named one.
	DefaultHashSeed = "0"
	// hashesPerTrial covers 4,096 seeds on a root store, and takes about 10 ms.
	hashesPerTrial = 1 << 14
	// maxTrialBlocks bounds the trial of the common seeds on a long prompt.
	maxTrialBlocks = 1 << 12
)

// seedSearch is the search for one incarnation's seed, which its slot shares with the healer.
type seedSearch struct {
	found  atomic.Pointer[string]
	root   atomic.Pointer[ancestry.Witness] // a root store that the healer has yet to try
	prompt atomic.Pointer[Prompt]           // a queried prompt that the healer has yet to try
	pace   backoff                          // paces the trials; only the healer uses it
}

// result returns the seed, or "" if none was found. s may be nil.
func (s *seedSearch) result() string {
	if s == nil || s.found.Load() == nil {
		return ""
	}
	return *s.found.Load()
}

func (sl *Healing) seedSearch() *seedSearch {
	if sl.search == nil {
		sl.search = new(seedSearch)
	}
	return sl.search
}

func (sl *Healing) group() indexer.GroupID { return indexer.GroupID(sl.Source.Group.ID) }

// hashProfile returns the parameters with which the healer hashes prompts for the slot's engine.
func (sl *Healing) hashProfile() ancestry.Profile {
	return ancestry.Profile{
		Group:     sl.group(),
		BlockSize: int(sl.Source.Group.BlockSize),
		Salt:      sl.Reg.Salt,
		Seed:      sl.seed(),
		Continued: sl.Recurrent && sl.WindowOnly(),
		Pooled:    sl.pool.Inventory != nil,
	}
}

// seed returns the engine's most likely seed. A pool has no stores with tokens that could reveal the seed, so it takes
// the seed that an engine of its index group has revealed.
func (sl *Healing) seed() string {
	if sl.pool.Inventory != nil && sl.Loop.Seed == DefaultHashSeed {
		return cmp.Or(sl.Reg.HashSeed, sl.Loop.Healer.seedOf(sl.group()), DefaultHashSeed)
	}
	return cmp.Or(sl.search.result(), sl.Reg.HashSeed, sl.Loop.Seed)
}

// testRoot tries the common seeds on the first block of a root store. It ignores a store with an adapter, salt or other
// extra keys, whose hash covers more than the tokens.
func (sl *Healing) testRoot(ev *event.Event) {
	size := int(ev.BlockSize)
	dense := size > 0 && len(ev.Hashes) > 0 && len(ev.Tokens) == size*len(ev.Hashes)
	keyed := ev.LoraName != "" || ev.LoraID != 0 || ev.Salt != "" || len(ev.Extra) > 0
	if ev.Tier != indexer.Device || !dense || keyed {
		return
	}
	sl.rootTested = true
	w := ancestry.Witness{Tokens: slices.Clone(ev.Tokens[:size]), BlockSize: size, Hashes: map[uint64]bool{ev.Hashes[0]: true}}
	if !sl.Loop.Healer.trySeeds(sl.seedSearch(), sl.hashProfile(), w, 0) {
		sl.search.root.Store(&w)
	}
}

// trySeeds reports whether a witness reveals the seed within limit hashes. If so, the seed is stored in s, and becomes
// the first guess for the other slots of the index group.
func (h *Healer) trySeeds(s *seedSearch, p ancestry.Profile, w ancestry.Witness, limit int) bool {
	seed, ok := w.FindSeed([]string{p.Seed, h.seedOf(p.Group)}, limit)
	if !ok {
		return false
	}
	s.found.Store(&seed)
	if seed != enginehash.DefaultSeed { // every profile tries the default seed anyway
		h.mu.Lock()
		defer h.mu.Unlock()
		h.mu.seeds[p.Group] = seed
	}
	return true
}

func (h *Healer) seedOf(g indexer.GroupID) string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.mu.seeds[g]
}

// searchSeeds runs one trial at a time, for the slot that has been due the longest.
func (h *Healer) searchSeeds(ctx context.Context) {
	for requests := h.next(ctx, h.wake[3]); requests != nil; requests = h.next(ctx, h.wake[3]) {
		began := time.Now()
		requests = slices.DeleteFunc(requests, func(r chainRequest) bool { return !r.search.due(began) })
		slices.SortFunc(requests, func(a, b chainRequest) int { return a.search.pace.at.Compare(b.search.pace.at) })
		i := slices.IndexFunc(requests, func(r chainRequest) bool { return h.unknown(r.wanted) > 0 })
		if i >= 0 {
			h.searchSeed(requests[i])
			requests[i].search.pace.wait(false)
			sleep(ctx, (dumpDuty-1)*time.Since(began))
		}
	}
}

func (s *seedSearch) due(now time.Time) bool {
	if s == nil || now.Before(s.pace.at) {
		return false
	}
	return s.root.Load() != nil || s.prompt.Load() != nil
}

// searchSeed tries seeds on a slot's waiting root store and prompt. Once the seed is known, it hashes the prompt again
// with that seed, because the prompt may not be queried a second time.
func (h *Healer) searchSeed(r chainRequest) {
	s := r.search
	root := s.root.Swap(nil)
	prompt := s.prompt.Swap(nil)
	if root != nil {
		h.trySeeds(s, r.profile, *root, hashesPerTrial)
	}
	if prompt == nil {
		return
	}
	if s.result() != "" || h.trySeeds(s, r.profile, r.witness(prompt), hashesPerTrial) {
		r.profile.Seed = s.result()
		h.chains.LearnPrompt(r.profile, r.schemes&ancestry.VLLMSchemes, prompt.Tokens, "", prompt.Salt)
	}
}

// witness pairs a prompt with the hashes that the slot lacks, of which one may belong to that prompt.
func (r chainRequest) witness(p *Prompt) ancestry.Witness {
	size := r.profile.BlockSize
	w := ancestry.Witness{Tokens: p.Tokens[:min(len(p.Tokens), maxTrialBlocks*size)], BlockSize: size, Hashes: map[uint64]bool{}}
	if p.Salt != r.profile.Salt { // the engine does not know the registered salt
		w.Salt = p.Salt
	}
	for _, k := range r.wanted {
		w.Hashes[k.Hash] = true
	}
	return w
}

// offerPrompts gives each search the latest prompt of its group that has no adapter.
func offerPrompts(requests []chainRequest, prompts []Prompt) {
	latest := map[indexer.GroupID]*Prompt{}
	for _, p := range prompts {
		if p.Lora == "" {
			latest[p.Group] = &p
		}
	}
	for _, r := range requests {
		if p := latest[r.profile.Group]; p != nil && r.search != nil {
			r.search.prompt.Store(p)
		}
	}
}
