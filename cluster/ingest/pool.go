package ingest

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/ancestry"
	"github.com/kvcluster/kvcluster/cluster/ingest/translate"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/transport/engine"
)

// A Mooncake master announces hashes without tokens or parents. Its slot keeps them until the
// directory knows their chain, and credits each block whose ancestors are all in the pool.

const (
	// maxUnresolved bounds the hashes that a slot keeps; further ones replace arbitrary ones.
	maxUnresolved = 1 << 20
	// maxCandidates bounds the hashes that wait for the next tick.
	maxCandidates = 1 << 14
	// poolSample is the number of unresolved hashes that are retried, or requested, per tick.
	poolSample = 256
	// poolSteps bounds the chain blocks that one slot visits per tick.
	poolSteps = 1 << 16
)

// pooled is the state of one incarnation.
type pooled struct {
	unresolved map[uint64]indexer.TierMask
	candidates []uint64 // ends of chains to try, newest last
	tips       uint64   // cursor of Directory.Tips
	version    uint64   // of the directory at the latest sample
}

// poolEvent looks at an event of a master that was just translated.
func (sl *slot) poolEvent(ev *engine.Event, now time.Time) {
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
			if sl.tr.Lookup(h) == translate.HashUnknown {
				p.add(h, ev.Tier)
			}
		}
		sl.startHealing(now)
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

// sample appends some unresolved hashes, others on each call.
func (p *pooled) sample(dst []uint64) []uint64 {
	end := len(dst) + poolSample
	for h := range p.unresolved {
		if dst = append(dst, h); len(dst) == end {
			break
		}
	}
	return dst
}

func (sl *slot) wantedByPool() (wanted []ancestry.Key) {
	lora, _ := blockhash.Namespace(sl.reg.Lora, "")
	for _, h := range sl.pool.sample(nil) {
		wanted = append(wanted, ancestry.Key{Scope: sl.scope(lora), Hash: h})
	}
	return wanted
}

// tickPool credits the hashes whose chains have become known.
func (sl *slot) tickPool() {
	p, l := &sl.pool, sl.src.loop
	if len(p.unresolved) == 0 {
		return
	}
	chains := &l.m.healer.chains
	lora, _ := blockhash.Namespace(sl.reg.Lora, "")
	scope := sl.scope(lora)
	var sample, tips []uint64
	if version := chains.Version(); version != p.version || len(p.unresolved) > poolSample {
		p.version, sample = version, p.sample(nil)
	}
	tips, p.tips = chains.Tips(nil, scope, p.tips)
	take := func(h uint64) indexer.TierMask {
		tiers := p.unresolved[h]
		delete(p.unresolved, h)
		return tiers
	}
	steps, open := 0, false
	try := func(h uint64) {
		known := chains.Resolve(ancestry.Key{Scope: scope, Hash: h}, &l.chain)
		steps += len(l.chain.Engines)
		if !known || !sl.poolGains(l.chain.Engines) {
			return
		}
		if !open {
			open = true
			sl.beginBetween()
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
		sl.endBetween()
	}
}

// poolGains reports whether the first block of a chain that is not credited is in the pool.
func (sl *slot) poolGains(chain []uint64) bool {
	for _, h := range chain {
		if sl.tr.Lookup(h) != translate.HashHeld {
			return sl.pool.unresolved[h] != 0
		}
	}
	return false
}
