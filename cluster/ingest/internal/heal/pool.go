package heal

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/ancestry"
	"github.com/kvcluster/kvcluster/cluster/ingest/translate"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/transport/engine"
)

// A Mooncake master announces the hashes in its storage pool without tokens or parents. Its slot keeps each hash
// until the ancestry.Directory knows its chain, and then claims the block if all its ancestors are in the pool.

const (
	// maxUnresolved limits the hashes that a slot keeps. At the limit, a new hash evicts an arbitrary one.
	maxUnresolved = 1 << 20
	// maxCandidates bounds the hashes that wait for the next tick.
	maxCandidates = 1 << 14
	// poolSample is the number of unresolved hashes that are retried, or requested, per tick.
	poolSample = 256
	// poolSteps bounds the chain blocks that one slot visits per tick.
	poolSteps = 1 << 16
)

// pooled is the Mooncake pool state of one incarnation.
type pooled struct {
	unresolved map[uint64]indexer.TierMask // announced hashes that are not claimed yet, with their tiers
	candidates []uint64                    // hashes added since the last tickPool, newest last
	tips       uint64                      // cursor for Directory.Tips
	version    uint64                      // the directory's version at the latest sample
}

// poolEvent updates the unresolved hashes after an event of a Mooncake master was translated.
func (sl *Slot) poolEvent(ev *engine.Event, now time.Time) {
	p := &sl.pool
	switch {
	case ev.Kind == engine.Cleared:
		for h := range p.unresolved {
			p.drop(h, ev.Tier)
		}
	case ev.Kind == engine.Removed:
		for _, h := range ev.Hashes {
			p.drop(h, ev.Tier)
		}
	case ev.Placeholder:
		for _, h := range ev.Hashes {
			if sl.Tr.Lookup(h) == translate.HashUnknown {
				p.add(h, ev.Tier)
			}
		}
		sl.Start(now)
	}
}

func (p *pooled) add(h uint64, tier indexer.Tier) {
	if p.unresolved == nil {
		p.unresolved = map[uint64]indexer.TierMask{}
	}
	if len(p.unresolved) >= maxUnresolved {
		for other := range p.unresolved {
			delete(p.unresolved, other)
			break
		}
	}
	p.unresolved[h] |= tier.Mask()
	if len(p.candidates) < maxCandidates {
		p.candidates = append(p.candidates, h)
	}
}

func (p *pooled) drop(h uint64, tier indexer.Tier) {
	if left := p.unresolved[h] &^ tier.Mask(); left != 0 {
		p.unresolved[h] = left
	} else {
		delete(p.unresolved, h)
	}
}

// sample returns up to poolSample unresolved hashes. Random map iteration varies them between calls.
func (p *pooled) sample() (dst []uint64) {
	for h := range p.unresolved {
		if len(dst) == poolSample {
			break
		}
		dst = append(dst, h)
	}
	return dst
}

func (sl *Slot) wantedByPool() (wanted []ancestry.Key) {
	lora, _ := blockhash.Namespace(sl.Reg.Lora, "")
	for _, h := range sl.pool.sample() {
		wanted = append(wanted, ancestry.Key{Scope: sl.scope(lora), Hash: h})
	}
	return wanted
}

// tickPool claims the unresolved hashes whose chains have become known.
func (sl *Slot) tickPool() {
	p := &sl.pool
	l := sl.Loop
	if len(p.unresolved) == 0 {
		return
	}
	chains := &l.Healer.chains
	lora, _ := blockhash.Namespace(sl.Reg.Lora, "")
	scope := sl.scope(lora)
	var sample, tips []uint64
	if version := chains.Version(); version != p.version || len(p.unresolved) > poolSample {
		p.version = version
		sample = p.sample()
	}
	tips, p.tips = chains.Tips(nil, scope, p.tips)
	take := func(h uint64) indexer.TierMask {
		tiers := p.unresolved[h]
		delete(p.unresolved, h)
		return tiers
	}
	steps := 0
	open := false
	try := func(h uint64) {
		known := chains.Resolve(ancestry.Key{Scope: scope, Hash: h}, &l.chain)
		steps += len(l.chain.Engines)
		if !known || !sl.poolGains(l.chain.Engines) {
			return
		}
		if !open {
			open = true
			sl.BeginSynthetic()
		}
		sl.restoreChain(lora, take)
	}
	for i := len(tips) - 1; i >= 0 && steps < poolSteps/2; i-- {
		try(tips[i])
	}
	for _, hashes := range [][]uint64{p.candidates, sample} {
		for i := len(hashes) - 1; i >= 0 && steps < poolSteps; i-- {
			if p.unresolved[hashes[i]] != 0 {
				try(hashes[i])
			}
		}
	}
	p.candidates = p.candidates[:0]
	if open {
		sl.Flush()
	}
}

// poolGains reports whether restoring the chain would claim anything: its first unclaimed block is in the pool.
func (sl *Slot) poolGains(chain []uint64) bool {
	for _, h := range chain {
		if sl.Tr.Lookup(h) != translate.HashHeld {
			return sl.pool.unresolved[h] != 0
		}
	}
	return false
}

// Unresolved returns the number of pooled hashes whose tokens are unknown.
func (sl *Slot) Unresolved() uint64 { return uint64(len(sl.pool.unresolved)) }
