// Package ancestry maps an engine hash to the chain of blocks that ends in it. Ingest uses it to heal
// slots that have missed store events. A chain gives the content behind a hash, never the workers that
// hold it.
//
// Ingest's healer adds chains to a Directory in two ways: LearnPrompt hashes a queried prompt as engines
// do, and LearnDump reads the Dump of a slot. The ingest loops look chains up with Resolve. If an engine
// announces tokens without their hashes, they extend its chains with LearnContinuation.
//
// A read-write mutex guards the Directory, and prompts are hashed outside it. A Dump belongs to one goroutine.
package ancestry

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/event/enginehash"
)

const (
	// MaxBytes is the most memory that a Directory and one Dump take together. They take about generationBytes for each
	// block that a generation can hold (see table), and a generation holds at least minGeneration blocks.
	MaxBytes        = 128 << 20
	generationBytes = 512
	minGeneration   = 1 << 12
	// maxDepth limits the length of a resolved chain. It also ends a walk over hashes that form a cycle.
	maxDepth = 1 << 16
	// keptTips is the number of prompts that Tips remembers.
	keptTips = 1 << 10
)

// Scope keeps apart equal hashes that identify different blocks. They occur because not every engine hashes
// the model, the LoRA adapter or the salt that its worker was registered with.
type Scope uint64

// NewScope returns a scope. lora and registeredSalt are hashes from blockhash.Namespace.
func NewScope(group indexer.GroupID, lora, registeredSalt uint64) Scope {
	return Scope(blockhash.NextSequence(lora+uint64(group), registeredSalt, false))
}

// Key is an engine hash in its scope.
type Key struct {
	Scope Scope
	Hash  uint64
}

func (k Key) folded() uint64 { return k.Hash ^ uint64(k.Scope) }

// Chain lists the blocks from a root to some hash.
type Chain struct {
	Engines, Locals []uint64 // engine hash and local hash of each block, root first
	Salt            uint64   // as blockhash.Namespace returns it
	Scheme          Schemes  // the scheme that computed the last hash; 0 if it came from a dump
}

// block is a table entry. The block's own engine hash is in the entry's Key.
type block struct {
	parent, local, salt uint64  // the parent's engine hash, the local hash and the salt's hash
	scheme              Schemes // 0 if it came from a dump
	root                bool    // it has no parent
}

// table keeps the most recently added entries, in two generations. New entries go into young. When young is full, it
// replaces old, whose entries are dropped. Directory.mu guards every table.
type table[V any] struct {
	young, old  map[uint64]V
	generations uint64 // the number of generations that have begun
}

func (t *table[V]) get(k Key) (V, bool) {
	b, ok := t.young[k.folded()]
	if !ok {
		b, ok = t.old[k.folded()]
	}
	return b, ok
}

func (t *table[V]) put(k Key, b V, generation int) {
	if t.young == nil || len(t.young) >= generation {
		t.generations++
		t.old = t.young
		t.young = map[uint64]V{}
	}
	t.young[k.folded()] = b
}

// Directory maps engine hashes to chains. It is bounded and safe for concurrent use. The zero value is empty.
type Directory struct {
	withheld atomic.Int64 // the part of MaxBytes that the directory must not use; see Limit
	mu       sync.RWMutex // guards the fields below
	// computed has the blocks from prompts, and announced those from dumps. They are separate so that
	// hashes computed with the wrong scheme cannot evict blocks that an engine announced.
	computed, announced table[block]
	digests             table[enginehash.Digest] // of the computed blocks that may be continued
	resumePoints        table[resumePoint]       // by the sequence hash of a prefix
	version             uint64                   // incremented for each added chain
	tips                [keptTips]Key            // ring buffer with the last block of each recently hashed prompt
	tipCount            uint64                   // number of tips ever added
}

// Limit sets the directory's memory limit, at most MaxBytes. Blocks above a lower limit are dropped only as new blocks
// are added.
func (d *Directory) Limit(bytes int64) { d.withheld.Store(max(0, MaxBytes-bytes)) }

// generation returns the capacity of table.young, in blocks. When it is full, the older generation is dropped.
func (d *Directory) generation() int {
	return max(minGeneration, int(MaxBytes-d.withheld.Load())/generationBytes)
}

// Version returns a number that changes whenever a chain is added. It is 0 before the first one.
func (d *Directory) Version() uint64 {
	d.mu.RLock()
	defer d.mu.RUnlock()
	return d.version
}

// Reset frees all blocks.
func (d *Directory) Reset() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.computed = table[block]{generations: d.computed.generations + 2} // outdates the resume points of a prompt that is being hashed
	d.announced = table[block]{}
	d.digests = table[enginehash.Digest]{}
	d.resumePoints = table[resumePoint]{}
}

func (d *Directory) get(k Key) (block, bool) {
	if b, ok := d.computed.get(k); ok {
		return b, true
	}
	return d.announced.get(k)
}

// Has reports whether the block itself is known. Its ancestors may have been dropped.
func (d *Directory) Has(k Key) bool {
	d.mu.RLock()
	defer d.mu.RUnlock()
	_, ok := d.get(k)
	return ok
}

// Resolve writes the chain that ends in k to c, reusing its slices, and reports whether
// the chain is known up to its root.
func (d *Directory) Resolve(k Key, c *Chain) bool {
	d.mu.RLock()
	defer d.mu.RUnlock()
	return c.resolve(k, d.get)
}

// resolve follows the parents from k to a root, with get for each block, and stores the blocks in c, root first.
func (c *Chain) resolve(k Key, get func(Key) (block, bool)) bool {
	c.Engines = c.Engines[:0]
	c.Locals = c.Locals[:0]
	for len(c.Engines) < maxDepth {
		b, ok := get(k)
		if len(c.Engines) == 0 {
			c.Salt = b.salt
			c.Scheme = b.scheme
		}
		if !ok || b.salt != c.Salt {
			return false
		}
		c.Engines = append(c.Engines, k.Hash)
		c.Locals = append(c.Locals, b.local)
		if b.root {
			slices.Reverse(c.Engines)
			slices.Reverse(c.Locals)
			return true
		}
		k.Hash = b.parent
	}
	return false
}

// Tips appends the last hash of each prompt in a scope that was hashed since the call that returned cursor. It returns
// the cursor for the next call. A pool's slot uses the tips to find the chains that are new.
func (d *Directory) Tips(dst []uint64, scope Scope, cursor uint64) ([]uint64, uint64) {
	d.mu.RLock()
	defer d.mu.RUnlock()
	for i := max(cursor, d.tipCount-min(d.tipCount, keptTips)); i < d.tipCount; i++ {
		if k := d.tips[i%keptTips]; k.Scope == scope {
			dst = append(dst, k.Hash)
		}
	}
	return dst, d.tipCount
}

// addComputed adds consecutive blocks below parent, which is nil for the root. digests may be nil.
func (d *Directory) addComputed(scope Scope, parent *uint64, c *Chain, digests []enginehash.Digest) {
	if len(c.Engines) == 0 {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	b := block{salt: c.Salt, scheme: c.Scheme, root: parent == nil}
	if !b.root {
		b.parent = *parent
	}
	for i, h := range c.Engines {
		b.local = c.Locals[i]
		d.computed.put(Key{scope, h}, b, d.generation())
		b.parent = h
		b.root = false
	}
	for i, digest := range digests {
		d.digests.put(Key{scope, c.Engines[i]}, digest, d.generation())
	}
	d.tips[d.tipCount%keptTips] = Key{scope, b.parent}
	d.tipCount++
	d.version++
}
