package ingest

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/budget"
	"github.com/kvcluster/kvcluster/indexer/ingest/ancestry"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

const (
	// healEvery is the length of a healer round. A round stops hashing prompts once it has computed
	// hashesPerRound hashes, so it can exceed that number by one prompt.
	healEvery      = 50 * time.Millisecond
	hashesPerRound = 1 << 13
	// requestLifetime is how long a chainRequest stays valid.
	requestLifetime = 2 * time.Second
	// The delay between dumps of other workers starts at minDumpDelay, and doubles up to MaxDumpDelay while
	// the dumps resolve nothing. Dumping takes at most 1/dumpDuty of the time.
	minDumpDelay = 250 * time.Millisecond
	MaxDumpDelay = 30 * time.Second
	dumpDuty     = 20
	dumpTimeout  = 5 * time.Second
	// SalvageTimeout bounds how long the clearing of a slot waits for its dump.
	SalvageTimeout = 500 * time.Millisecond
)

// Prompt is the token sequence and namespace of a query.
type Prompt struct {
	Group  indexer.GroupID `msgpack:"Group"`
	Tokens []uint32        `msgpack:"Tokens"`
	Lora   string          `msgpack:"Lora"`
	Salt   string          `msgpack:"Salt"`
}

// HealDeps are the functions through which a Healer reads queried prompts, dumps of slots, and the node's latest view.
type HealDeps struct {
	Prompts  func(context.Context, []indexer.GroupID) []Prompt
	DumpSlot func(context.Context, indexer.GroupID, indexer.Slot, uint64, func(indexer.Extent) error) error
	View     func() *catalog.View
}

// Healer fills the directory of chains for all healing slots of a node. It runs in the five goroutines of Run, outside
// the loops, so that hashing and dumping never delay events. mu guards the fields inside it, and the other fields are
// safe for concurrent use.
type Healer struct {
	chains  ancestry.Directory // written by the healer, read by the loops
	running atomic.Bool        // Run is running
	salvage chan dumpRequest   // from the loops to Run
	wake    [4]chan struct{}   // signal a new request to hashPrompts, dumpPeers, surveyEngines and searchSeeds

	mu struct {
		sync.Mutex
		requests map[*SlotWriter]chainRequest // each slot's latest request; the healer never dereferences the key
		prompts  map[indexer.GroupID]uint64   // number of prompts hashed so far
		seeds    map[indexer.GroupID]string   // the PYTHONHASHSEED that an engine has last revealed
	}
}

// chainRequest describes the chains that a healing slot needs. It is immutable once submitted.
type chainRequest struct {
	at          time.Time        // when it was submitted; see requestLifetime
	slot        uint32           // the requester, which is not worth dumping
	incarnation uint64           // key of the requester's backoff
	profile     ancestry.Profile // parameters for hashing prompts as the engine does
	schemes     ancestry.Schemes // hash schemes to try
	wanted      []ancestry.Key   // last blocks of the missing chains
	survey      *survey          // set if the requester is a pool
	search      *seedSearch      // set while no scheme has reproduced the engine's hashes
}

// dumpRequest is a request to read the chains of a slot.
type dumpRequest struct {
	group     indexer.GroupID
	rank      catalog.Rank
	inherited []translate.Inherited // the slot's content, if an adoption has already dumped it
	deadline  time.Time             // for the dump
	done      func()                // see Healing.Salvage
}

// NewHealer returns a Healer that ignores all requests until it runs.
func NewHealer() *Healer {
	h := &Healer{salvage: make(chan dumpRequest, 64)}
	for i := range h.wake {
		h.wake[i] = make(chan struct{}, 1)
	}
	h.mu.requests = map[*SlotWriter]chainRequest{}
	h.mu.prompts = map[indexer.GroupID]uint64{}
	h.mu.seeds = map[indexer.GroupID]string{}
	return h
}

// request replaces a slot's request, and wakes the healer's goroutines.
func (h *Healer) request(sl *SlotWriter, r chainRequest) {
	if !h.running.Load() {
		return
	}
	h.mu.Lock()
	h.mu.requests[sl] = r
	h.mu.Unlock()
	for _, wake := range h.wake {
		select {
		case wake <- struct{}{}:
		default:
		}
	}
}

// Follow sets the directory's memory limit from the node's memory usage.
func (h *Healer) Follow(u budget.Usage) { h.chains.Limit(u.ForCache(ancestry.MaxBytes)) }

// Economize frees the directory unless a slot is using it.
func (h *Healer) Economize() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.mu.requests) == 0 {
		h.chains.Reset()
	}
}

func (h *Healer) promptsOf(g indexer.GroupID) uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.mu.prompts[g]
}

// next waits for the next round that has valid requests, and returns those requests. It frees the directory after
// HealFor without requests. It returns nil when ctx is done.
func (h *Healer) next(ctx context.Context, wake <-chan struct{}) []chainRequest {
	for delay := healEvery; ; delay = HealFor {
		var woken <-chan struct{}
		if delay == HealFor {
			woken = wake
		}
		idle := false
		select {
		case <-ctx.Done():
			return nil
		case <-woken:
		case <-time.After(delay):
			idle = delay == HealFor
		}
		h.mu.Lock()
		maps.DeleteFunc(h.mu.requests, func(_ *SlotWriter, r chainRequest) bool { return time.Since(r.at) > requestLifetime })
		requests := slices.Collect(maps.Values(h.mu.requests))
		h.mu.Unlock()
		if len(requests) > 0 {
			return requests
		}
		if idle {
			h.chains.Reset()
		}
	}
}

// Run serves the slots' requests until ctx is done. Its own goroutine reads the dumps that Salvage requests.
func (h *Healer) Run(ctx context.Context, deps HealDeps) {
	h.running.Store(true)
	defer h.running.Store(false)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { h.hashPrompts(ctx, deps) })
	wg.Go(func() { h.dumpPeers(ctx, deps) })
	wg.Go(func() { h.surveyEngines(ctx, deps) })
	wg.Go(func() { h.searchSeeds(ctx) })
	for {
		select {
		case <-ctx.Done():
			return
		case s := <-h.salvage:
			dump := h.readDump(ctx, deps, s)
			s.done()
			h.chains.LearnDump(dump, nil)
		}
	}
}

// readDump reads the blocks of one slot, from the owners or from the request. If the deadline passes, it returns the
// blocks read so far.
func (h *Healer) readDump(ctx context.Context, deps HealDeps, r dumpRequest) *ancestry.Dump {
	ctx, cancel := context.WithDeadline(ctx, r.deadline)
	defer cancel()
	dump := h.chains.NewDump(r.group)
	_, dump.RegisteredSalt = blockhash.Namespace("", r.rank.Salt)
	if r.inherited == nil {
		err := deps.DumpSlot(ctx, r.group, indexer.Slot(r.rank.Slot), r.rank.Incarnation, dump.Visit) // a partial dump is useful too
		dump.Failed = err != nil && !dump.Full()
	}
	for _, part := range r.inherited {
		for _, extent := range part.Extents {
			_ = dump.Visit(extent) // Visit fails only when the dump is full
		}
	}
	return dump
}

// hashPrompts hashes recently queried prompts into the directory while any slot is healing.
func (h *Healer) hashPrompts(ctx context.Context, deps HealDeps) {
	for requests := h.next(ctx, h.wake[0]); requests != nil; requests = h.next(ctx, h.wake[0]) {
		profiles := map[indexer.GroupID]map[ancestry.Profile]ancestry.Schemes{}
		for _, r := range requests {
			if profiles[r.profile.Group] == nil {
				profiles[r.profile.Group] = map[ancestry.Profile]ancestry.Schemes{}
			}
			profiles[r.profile.Group][r.profile] |= r.schemes
		}
		hashed := 0
		prompts := deps.Prompts(ctx, slices.Collect(maps.Keys(profiles)))
		for _, p := range prompts {
			if hashed >= hashesPerRound {
				break
			}
			for profile, schemes := range profiles[p.Group] {
				hashed += h.chains.LearnPrompt(profile, schemes, p.Tokens, p.Lora, p.Salt)
			}
			h.mu.Lock()
			h.mu.prompts[p.Group]++
			h.mu.Unlock()
		}
		offerPrompts(requests, prompts)
		if hashed > hashesPerRound { // a long prompt uses the budget of later rounds
			sleep(ctx, healEvery*time.Duration(hashed/hashesPerRound-1))
		}
	}
}

// backoff paces the dumps, or the trials of seeds, for one incarnation.
type backoff struct {
	at    time.Time // earliest time of the next one
	delay time.Duration
}

// wait schedules the next attempt. The delay doubles after a failure, and starts over after a success.
func (b *backoff) wait(succeeded bool) {
	b.delay = min(max(2*b.delay, minDumpDelay), MaxDumpDelay)
	if succeeded {
		b.delay = minDumpDelay
	}
	b.at = time.Now().Add(b.delay)
}

// dumpPeers searches the other slots of an index group for the wanted hashes, because workers that serve the same
// prompts usually have the same hashes. It dumps one slot at a time.
func (h *Healer) dumpPeers(ctx context.Context, deps HealDeps) {
	schedules := map[uint64]backoff{}
	turns := map[indexer.GroupID]int{}
	for requests := h.next(ctx, h.wake[1]); requests != nil; requests = h.next(ctx, h.wake[1]) {
		maps.DeleteFunc(schedules, func(_ uint64, s backoff) bool { return time.Since(s.at) > 2*MaxDumpDelay })
		i := slices.IndexFunc(requests, func(r chainRequest) bool {
			return !time.Now().Before(schedules[r.incarnation].at) && h.unknown(r.wanted) > 0
		})
		if i < 0 {
			continue
		}
		group := requests[i].profile.Group
		peers := peersOf(deps.View(), group, requests[i].slot)
		requests = slices.DeleteFunc(requests, func(r chainRequest) bool { return r.profile.Group != group })
		var wanted []ancestry.Key
		for _, r := range requests {
			wanted = append(wanted, r.wanted...)
		}
		began := time.Now()
		unknown := h.unknown(wanted)
		if len(peers) > 0 {
			turns[group]++
			peer := dumpRequest{group: group, rank: peers[turns[group]%len(peers)], deadline: time.Now().Add(dumpTimeout)}
			h.chains.LearnDump(h.readDump(ctx, deps, peer), wanted)
		}
		resolved := h.unknown(wanted) < unknown
		for _, r := range requests {
			schedule := schedules[r.incarnation]
			schedule.wait(resolved)
			schedules[r.incarnation] = schedule
		}
		sleep(ctx, min((dumpDuty-1)*time.Since(began), MaxDumpDelay))
	}
}

// unknown returns the number of keys that the directory lacks.
func (h *Healer) unknown(keys []ancestry.Key) (n int) {
	for _, k := range keys {
		if !h.chains.Has(k) {
			n++
		}
	}
	return n
}

// peersOf returns the ranks of a group, except the one with the given slot.
func peersOf(view *catalog.View, g indexer.GroupID, except uint32) (peers []catalog.Rank) {
	for _, w := range view.Workers() {
		for _, r := range w.Ranks {
			if w.Group.ID == uint32(g) && r.Slot != except {
				peers = append(peers, r)
			}
		}
	}
	return peers
}

// Salvage makes the healer read the slot's chains into the directory before its blocks are dropped, because the engine
// may still hold most of them. inherited is the slot's content if an adoption has dumped it, or else nil. If Salvage
// returns true, the healer's goroutine calls done when the dump has ended.
func (sl *Healing) Salvage(inherited []translate.Inherited, done func()) bool {
	h := sl.Loop.Healer
	if !h.running.Load() {
		return false
	}
	select {
	case h.salvage <- dumpRequest{sl.group(), sl.Reg, inherited, time.Now().Add(SalvageTimeout), done}:
		return true
	default:
		return false
	}
}

// sleep is transport.Sleep, which this package may not import.
func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
