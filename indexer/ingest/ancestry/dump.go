package ancestry

import (
	"errors"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// minDigest separates real hashes from the small counters that some engines use instead. A counter means another block
// in another engine run, so it must not enter the directory.
const minDigest = 1 << 32

var errDumpFull = errors.New("enough blocks read")

// Dump collects the blocks of one slot for LearnDump. It is not safe for concurrent use.
type Dump struct {
	Group          indexer.GroupID
	RegisteredSalt uint64 // of the slot's worker, as blockhash.Namespace returns it
	Leaves         []Key  // see FindLeaves
	Failed         bool   // blocks may be missing for another reason than the limit

	blocks map[Key]dumped
	limit  int // of blocks
}

// NewDump returns an empty dump that stays within the directory's limit.
func (d *Directory) NewDump(group indexer.GroupID) *Dump {
	return &Dump{Group: group, limit: 2 * d.generation()}
}

// dumped is a block of a Dump.
type dumped struct {
	block
	children uint8 // number of children, capped at 2
	visited  bool  // learnChain has reached it
	rooted   bool  // visited, and the dump has all its ancestors
}

// Full reports whether the dump has reached its limit.
func (u *Dump) Full() bool { return len(u.blocks) >= u.limit }

// Visit is the callback for indexer.Index.Dump. It returns an error once the dump is full. The
// blocks read so far remain usable after any error.
func (u *Dump) Visit(s indexer.Extent) error {
	if u.Full() {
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
		b.local = s.Locals[i]
		if min(h, -h) >= minDigest {
			u.blocks[Key{scope, h}] = dumped{block: b}
		}
		b.parent = h
		b.root = false
	}
	return nil
}

// countChildren sets the number of children of each block. A block with two or more ends a prefix that prompts share.
func (u *Dump) countChildren() {
	for k, b := range u.blocks {
		k.Hash = b.parent
		if parent, ok := u.blocks[k]; ok && !b.root && parent.children < 2 {
			parent.children++
			u.blocks[k] = parent
		}
	}
}

// FindLeaves sets Leaves to the blocks without children. The caller calls it after the last Visit.
func (u *Dump) FindLeaves() {
	u.countChildren()
	for k, b := range u.blocks {
		if b.children == 0 {
			u.Leaves = append(u.Leaves, k)
		}
	}
}

// Sample returns the n lowest hashes of a scope. Hashes are uniform, so these are a uniform sample, and the same blocks
// always give the same sample.
func (u *Dump) Sample(scope Scope, n int) (hashes []uint64) {
	for k := range u.blocks {
		if k.Scope == scope && (len(hashes) < n || k.Hash < hashes[n-1]) {
			at, _ := slices.BinarySearch(hashes, k.Hash)
			hashes = slices.Insert(hashes, at, k.Hash)
			hashes = hashes[:min(len(hashes), n)]
		}
	}
	return hashes
}

// Resolve is Directory.Resolve for the blocks of the dump.
func (u *Dump) Resolve(k Key, c *Chain) bool {
	return c.resolve(k, func(k Key) (block, bool) {
		b, ok := u.blocks[k]
		return b.block, ok
	})
}

// LearnDump adds the chains of a dump that end in a wanted hash. The slot may need other chains later, so LearnDump
// also adds the prefixes that several prompts share, and then the chains of leaves, until those fill a quarter of a
// generation. The dump must not be used afterwards.
func (d *Directory) LearnDump(u *Dump, wanted []Key) {
	u.countChildren()
	for _, k := range wanted {
		d.learnChain(u, k)
	}
	learned := 0
	for _, children := range []uint8{2, 0} {
		for k, b := range u.blocks {
			if b.children == children && learned < d.generation()/4 {
				learned += d.learnChain(u, k)
			}
		}
	}
}

// learnChain adds the chain that ends in k, and returns the number of blocks added. It requires the whole chain
// up to the root, because above a missing block a dump may contain another engine's hashes.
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
		u.blocks[k] = b
		chain = append(chain, k)
		if b.root {
			rooted = true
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
		d.announced.put(k, b.block, d.generation())
	}
	d.version++
	return len(chain)
}
