package ancestry

import (
	"errors"

	"github.com/kvcluster/kvcluster/indexer"
)

const (
	// maxDumpBlocks bounds what is read of one dump.
	maxDumpBlocks = 1 << 19
	// maxOtherBlocks bounds what is learned from one dump besides wanted and shared chains.
	maxOtherBlocks = generation / 4
	// minDigest separates digests from counters, which mean nothing to another engine run.
	minDigest = 1 << 32
)

var errDumpFull = errors.New("enough blocks read")

// Dump collects the blocks of one slot.
type Dump struct {
	Group          indexer.GroupID
	RegisteredSalt uint64 // of the slot's worker, as blockhash.Namespace returns it

	blocks map[Key]dumped
}

type dumped struct {
	block
	children uint8 // stops at 2
	visited  bool
	rooted   bool // visited, and the dump has all its ancestors
}

// Visit is the callback for indexer.Index.Dump. It returns an error when it has enough;
// what it has read remains usable after any error.
func (u *Dump) Visit(s indexer.Stretch) error {
	if len(u.blocks) >= maxDumpBlocks {
		return errDumpFull
	}
	if s.Anchor == indexer.LedgerAnchor {
		return nil
	}
	if u.blocks == nil {
		u.blocks = map[Key]dumped{}
	}
	scope := NewScope(u.Group, s.Mark.Note[0], u.RegisteredSalt)
	b := block{parent: s.Parent.Engine, root: s.Parent.Root, salt: s.Mark.Note[1]}
	for i, h := range s.Engines {
		if b.local = s.Locals[i]; min(h, -h) >= minDigest {
			u.blocks[Key{scope, h}] = dumped{block: b}
		}
		b.parent, b.root = h, false
	}
	return nil
}

// LearnDump learns the chains that end in a wanted hash, then the prefixes that several
// prompts share, then a bounded number of others. It consumes the dump.
func (d *Directory) LearnDump(u *Dump, wanted []Key) {
	for k, b := range u.blocks {
		k.Hash = b.parent
		if parent, ok := u.blocks[k]; ok && !b.root && parent.children < 2 {
			parent.children++
			u.blocks[k] = parent
		}
	}
	for _, k := range wanted {
		d.learnChain(u, k)
	}
	learned := 0
	for _, children := range []uint8{2, 0} {
		for k, b := range u.blocks {
			if b.children == children && learned < maxOtherBlocks {
				learned += d.learnChain(u, k)
			}
		}
	}
}

// learnChain copies the chain that ends in k if the dump has all of it: above a missing
// block, a dump may name the hashes of another engine.
func (d *Directory) learnChain(u *Dump, k Key) (learned int) {
	var chain []Key
	rooted := false
	for {
		b, ok := u.blocks[k]
		if !ok || b.visited {
			rooted = b.rooted
			break
		}
		b.visited = true
		u.blocks[k], chain = b, append(chain, k)
		if rooted = b.root; rooted {
			break
		}
		k.Hash = b.parent
	}
	if !rooted || len(chain) == 0 {
		return 0
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, k := range chain {
		b := u.blocks[k]
		b.rooted = true
		u.blocks[k] = b
		d.announced.put(k, b.block)
	}
	d.version++
	return len(chain)
}
