package routing

import (
	"container/list"
	"context"
	"net/http"
	"sync"
	"time"
)

const (
	// MaxBody is the largest request body.
	MaxBody = 32 << 20
	// MinBodyMemory is the smallest budget that admits a body of MaxBody bytes.
	MinBodyMemory = 48 << 20
	// Bodies above smallBody may use only three quarters of the budget, so that uploads of
	// images cannot starve text requests.
	smallBody = 1 << 20
	// bodyWait is how long a request waits for memory.
	bodyWait = 10 * time.Second
)

// budget bounds the bytes of all bodies.
type budget struct {
	limit int

	mu    sync.Mutex
	used  int
	sent  list.List     // of *Body that are kept only for a retry, oldest first
	freed chan struct{} // closed when memory may be available; nil without waiters
}

// Body is a request body within the core's memory budget. One goroutine appends to it; the
// other methods are safe for concurrent use. Release it in the end.
type Body struct {
	budget *budget
	// Guarded by budget.mu.
	data     []byte
	reserved int
	sent     *list.Element
	released bool
}

// NewBody reserves memory for a body of a declared length, which is negative if unknown.
func (c *Core) NewBody(ctx context.Context, length int64) (*Body, *Error) {
	b := &Body{budget: &c.bodies}
	if length > MaxBody {
		return nil, errBodyTooLarge
	}
	if length > 0 {
		if err := b.reserve(ctx, int(length)); err != nil {
			return nil, err
		}
	}
	return b, nil
}

var (
	errBodyTooLarge = Errorf(http.StatusRequestEntityTooLarge, "body_too_large", "the request body exceeds %d MiB", MaxBody>>20)
	// ErrOverloaded means that the memory for request bodies is exhausted.
	ErrOverloaded = Errorf(http.StatusServiceUnavailable, "overloaded", "too many request bodies are in transit; retry later, or raise --body-memory")
)

// Append adds a chunk. It waits for memory if the length was not declared.
func (b *Body) Append(ctx context.Context, chunk []byte) *Error {
	size := len(b.data) + len(chunk)
	if size > MaxBody {
		return errBodyTooLarge
	}
	if size > b.reserved {
		// A large body reserves its limit in one step. Growing bodies would deadlock.
		want := MaxBody
		if size <= smallBody {
			want = min(2*size, smallBody)
		}
		if err := b.reserve(ctx, want); err != nil {
			return err
		}
	}
	if size > cap(b.data) {
		capacity := b.reserved
		if capacity == MaxBody {
			capacity = min(2*size, MaxBody)
		}
		b.data = append(make([]byte, 0, capacity), b.data...)
	}
	b.data = append(b.data, chunk...)
	return nil
}

// complete returns the part of the reservation that the body did not need.
func (b *Body) complete() {
	b.budget.mu.Lock()
	defer b.budget.mu.Unlock()
	b.resizeLocked(cap(b.data))
}

func (b *Body) reserve(ctx context.Context, size int) *Error {
	wait := b.tryReserve(size)
	if wait == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, bodyWait)
	defer cancel()
	for ; wait != nil; wait = b.tryReserve(size) {
		select {
		case <-wait:
		case <-ctx.Done():
			return ErrOverloaded
		}
	}
	return nil
}

// tryReserve returns nil on success, and otherwise a channel that closes when to try again.
func (b *Body) tryReserve(size int) <-chan struct{} {
	m := b.budget
	m.mu.Lock()
	defer m.mu.Unlock()
	limit := m.limit
	if size > smallBody {
		limit = limit / 4 * 3
	}
	for m.used+size-b.reserved > limit {
		if m.sent.Len() == 0 {
			if m.freed == nil {
				m.freed = make(chan struct{})
			}
			return m.freed
		}
		m.sent.Front().Value.(*Body).releaseLocked()
	}
	b.resizeLocked(size)
	return nil
}

func (b *Body) resizeLocked(size int) {
	if size < b.reserved {
		b.budget.wakeLocked()
	}
	b.budget.used += size - b.reserved
	b.reserved = size
}

func (m *budget) wakeLocked() {
	if m.freed != nil {
		close(m.freed)
		m.freed = nil
	}
}

// Bytes returns the content, which must not be modified, and protects it from eviction until
// the next call of Sent. It reports false once the body is released or evicted.
func (b *Body) Bytes() ([]byte, bool) {
	b.budget.mu.Lock()
	defer b.budget.mu.Unlock()
	b.unlistLocked()
	return b.data, !b.released
}

// Sent allows the body's eviction when others need its memory. It is then useful only for a
// retry, and an engine that does not stream responds only after the whole generation.
func (b *Body) Sent() {
	b.budget.mu.Lock()
	defer b.budget.mu.Unlock()
	if b.sent == nil && !b.released {
		b.sent = b.budget.sent.PushBack(b)
		b.budget.wakeLocked()
	}
}

// Release frees the body. It may be called more than once.
func (b *Body) Release() {
	b.budget.mu.Lock()
	defer b.budget.mu.Unlock()
	b.releaseLocked()
}

func (b *Body) releaseLocked() {
	b.unlistLocked()
	b.resizeLocked(0)
	b.data, b.released = nil, true
}

func (b *Body) unlistLocked() {
	if b.sent != nil {
		b.budget.sent.Remove(b.sent)
		b.sent = nil
	}
}

func (m *budget) bytes() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.used
}
