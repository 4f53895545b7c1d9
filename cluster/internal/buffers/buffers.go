// Package buffers admits the dumps of slots that a node holds in memory while it transfers them. Together they
// stay within the node's free budget. The oldest transfer of each kind is exempt, so that a full node can still
// give its streams away, and so that two nodes never wait for each other.
package buffers

import (
	"context"
	"math"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/watch"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
)

// Bytes of memory per block.
const (
	Dumped     = 16          // a local and an engine hash, as copied from the index or encoded
	Rebuilding = Dumped + 10 // with the fingerprints that find common paths
	Encoding   = Rebuilding + Dumped
	Translated = 17 // in a translator that was inherited
)

const (
	// Piece is the unit of a transfer, in bytes. A piece needs no admission, and delays the other messages of a
	// link of 1 Gbit/s by 8 ms.
	Piece       = 1 << 20
	maxOptional = 64 << 20 // see TryGrow
	// Released buffers are returned to the kernel once they add up to collectFrom bytes and no more have followed
	// for collectAfter. An idle runtime would keep them for minutes.
	collectFrom  = 64 << 20
	collectAfter = time.Second
)

// Kind is the purpose of a buffer.
type Kind uint8

// The kinds.
const (
	Dump     Kind = iota // encoding replicas for a peer
	Adoption             // fetching a slot and building its translator
	Resync               // fetching replicas and sending them as frames
	Optional             // only TryGrow is used
	numKinds
)

// Pool is the account of one node. The zero value has no limit. It is safe for concurrent use.
type Pool struct {
	// Free returns the bytes that the node can allocate before it drops blocks; nil = unlimited. It is constant.
	Free func() int64

	released watch.Watch

	mu       sync.Mutex
	held     int64
	queues   [numKinds][]*Buffer // those that hold or await more than a Piece, oldest first
	garbage  int64               // released since the last collection
	collect  *time.Timer
	moved    [numKinds]int // bytes since advanced
	advanced [numKinds]time.Time
}

// Buffer is the share of one transfer. One goroutine at a time may use it.
type Buffer struct {
	pool *Pool
	kind Kind
	size int64
}

// Open returns an empty buffer, which the caller must release.
func (p *Pool) Open(k Kind) *Buffer { return &Buffer{pool: p, kind: k} }

// AdvancedSince reports whether the transfers of a kind have completed a Piece at or after t.
func (p *Pool) AdvancedSince(k Kind, t time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !p.advanced[k].Before(t)
}

// Available returns the bytes that are free and not promised to a buffer.
func (p *Pool) Available() int64 {
	free := p.Total()
	p.mu.Lock()
	defer p.mu.Unlock()
	return free - p.held
}

// Total returns the bytes that all buffers may take.
func (p *Pool) Total() int64 {
	if p.Free == nil {
		return math.MaxInt64
	}
	return p.Free()
}

// TryGrow adds n bytes if all buffers then take a small part of the free memory. Translators may soon need the rest.
func (b *Buffer) TryGrow(n int) bool { return b.grow(int64(n), false) }

// Grow adds n bytes. It waits until they are available, or the older buffers of its kind are released.
func (b *Buffer) Grow(ctx context.Context, n int) error {
	for {
		released := b.pool.released.Next()
		if b.grow(int64(n), true) {
			return nil
		}
		select {
		case <-released:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (b *Buffer) grow(n int64, queue bool) bool {
	p := b.pool
	free := p.Total()
	if !queue {
		free = min(free/4, maxOptional)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	exempt := queue && b.size+n <= Piece
	if q := &p.queues[b.kind]; queue && !exempt {
		if !slices.Contains(*q, b) {
			*q = append(*q, b)
		}
		exempt = (*q)[0] == b
	}
	if !exempt && p.held+n > free {
		return false
	}
	b.size += n
	p.held += n
	return true
}

// Advance records that n bytes were transferred.
func (b *Buffer) Advance(n int) {
	p := b.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	p.moved[b.kind] += n
	if p.moved[b.kind] >= Piece {
		p.moved[b.kind] = 0
		p.advanced[b.kind] = time.Now()
	}
}

// Release empties the buffer, which may be nil.
func (b *Buffer) Release() {
	if b == nil {
		return
	}
	p := b.pool
	defer p.released.Notify()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.queues[b.kind] = slices.DeleteFunc(p.queues[b.kind], func(o *Buffer) bool { return o == b })
	if b.size > Piece {
		p.addGarbage(b.size)
	}
	p.held -= b.size
	b.size = 0
}

// addGarbage schedules or postpones a collection. The caller holds mu.
func (p *Pool) addGarbage(n int64) {
	p.garbage += n
	postponed := p.collect != nil && p.collect.Stop()
	if postponed || p.garbage >= collectFrom {
		p.garbage = 0
		p.collect = time.AfterFunc(collectAfter, debug.FreeOSMemory)
	}
}

// Fetching wraps the caller that fetches one dump. The first chunk tells the dump's size, and admit then grows the
// buffer for its blocks.
func (b *Buffer) Fetching(call wire.Caller, admit func(ctx context.Context, blocks int) error) wire.Caller {
	admitted := false
	return func(ctx context.Context, method string, req []byte) ([]byte, error) {
		response, err := call(ctx, method, req)
		b.Advance(len(response))
		if err != nil || admitted {
			return response, err
		}
		admitted = true
		c, err := wire.DecodeChunk(response)
		if err != nil {
			return nil, err
		}
		return response, admit(ctx, int(min(c.Total, math.MaxInt32))/Dumped)
	}
}
