// Package budget holds request bodies, and what routing derives from them, within a memory limit. Package quota has
// the rule of admission.
package budget

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/router/quota"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

const (
	// MaxBody is the largest request body.
	MaxBody = 32 << 20
	// MinMemory is the smallest budget that admits a body of MaxBody bytes.
	MinMemory = 48 << 20
	// Larger bodies may fill less of the budget, so that uploads of images cannot starve text.
	smallBody  = 256 << 10
	mediumBody = 1 << 20
	// bodyWait is how long a request waits for memory.
	bodyWait = 10 * time.Second
	// undeclaredWait is longer, because bodies without a length must leave room for MaxBody, and pass more slowly.
	undeclaredWait = time.Minute
)

// openingSteps are the allowances for the beginning of a body without a declared length, in addition to the budget.
// In the budget it would have to count as MaxBody, and wait behind images. An image that waits for a later allowance
// keeps its beginning, so each step holds a queue of them: 384 and 144 with the default budget. A body waits only for
// a later allowance than the one that it holds, which excludes deadlocks.
var openingSteps = [...]struct {
	size    int
	eighths int64 // of the budget
}{{32 << 10, 1}, {smallBody, 3}}

var (
	errBodyTooLarge = request.NewError(http.StatusRequestEntityTooLarge, "body_too_large", "the request body exceeds %d MiB", MaxBody>>20)
	// ErrOverloaded means that the memory for request bodies is exhausted.
	ErrOverloaded = request.NewError(http.StatusServiceUnavailable, "overloaded",
		"too many request bodies are in transit; retry later, or raise --body-memory")
	// ErrSlowBody means that a request body missed its deadline.
	ErrSlowBody = request.NewError(http.StatusRequestTimeout, "body_timeout", "the request body arrived too slowly; send it again")
)

// Memory bounds the bytes of all bodies, and of what routing derives from them.
type Memory struct {
	// OnLongQueue, if set before the first use, is told when the beginnings of uploads without a length
	// pile up, and when they have drained. It must not call the Memory.
	OnLongQueue func(long bool)

	limit    int
	process  Process // nil = none
	quota    quota.Quota
	openings [len(openingSteps)]quota.Quota
	// Guarded by the lock of the last opening step.
	queued    int64
	longQueue bool
}

// Body is a request body within a Memory. One goroutine appends to it; the
// other methods are safe for concurrent use. Release it in the end.
type Body struct {
	budget   *Memory
	length   int // as declared; not positive if unknown
	upload   quota.Upload
	grant    *quota.Grant
	openings [len(openingSteps)]*quota.Grant // nil unless a client sends it without a length

	// Only for the goroutine that appends.
	capacity int          // that is reserved for data
	holder   *quota.Grant // the one that covers it

	mu       sync.Mutex // never held during a call of grant, which may call discard
	data     []byte
	charged  int
	released bool
}

// New returns a budget of limit bytes.
func New(limit int) *Memory { return NewWithin(limit, nil) }

// Process is the memory for requests in a process that also runs a node; see server.MemoryBudget.
type Process interface {
	Share() int64
	Add(bytes int64)
}

// processShares is the part of a Process for bodies of all sizes.
const processShares = 2

// NewWithin is New for a budget that shrinks to MinMemory as the node in its process fills. process may be nil.
func NewWithin(limit int, process Process) *Memory {
	m := &Memory{limit: limit, process: process}
	if process != nil {
		m.quota.Account = process.Add
		for i := range m.openings {
			m.openings[i].Account = process.Add
		}
	}
	m.openings[len(m.openings)-1].Account = m.countQueued
	return m
}

// countQueued follows the last opening step. A long queue begins at an eighth of the budget, and ends at half of that.
func (m *Memory) countQueued(bytes int64) {
	if m.process != nil {
		m.process.Add(bytes)
	}
	m.queued += bytes
	threshold := int64(m.limit / 8)
	if m.longQueue {
		threshold /= 2
	}
	long := m.queued > threshold
	if long != m.longQueue && m.OnLongQueue != nil {
		m.OnLongQueue(long)
	}
	m.longQueue = long
}

// Used returns the reserved bytes.
func (m *Memory) Used() int {
	used := m.quota.Used()
	for i := range m.openings {
		used += m.openings[i].Used()
	}
	return int(used)
}

// limitFor returns how much of the budget may be in use after it admits a request of some size.
func (m *Memory) limitFor(size int) int64 {
	limit := int64(m.limit)
	if m.process != nil {
		limit = min(limit, max(MinMemory, processShares*m.process.Share()))
	}
	switch {
	case size <= smallBody:
		return limit
	case size <= mediumBody:
		return limit / 8 * 7
	}
	return limit / 4 * 3
}

// NewBody returns an empty body of a declared length, which is negative if unknown.
func (m *Memory) NewBody(length int64) (*Body, *request.Error) {
	if length > MaxBody {
		return nil, errBodyTooLarge
	}
	b := m.newBody(int(length))
	if length <= 0 {
		for i := range b.openings {
			b.openings[i] = m.openings[i].NewGrant(&b.upload, b.discard)
		}
	}
	return b, nil
}

// newBody returns a body without openings. Without a length it must not wait for memory, since its full size may rise.
func (m *Memory) newBody(length int) *Body {
	b := &Body{budget: m, length: length}
	b.grant = m.quota.NewGrant(&b.upload, b.discard)
	return b
}

// Append adds a chunk, and may wait for memory.
func (b *Body) Append(ctx context.Context, chunk []byte) *request.Error {
	return b.append(ctx, chunk, b.maxWait())
}

func (b *Body) maxWait() time.Duration {
	if b.openings[0] != nil {
		return undeclaredWait
	}
	return bodyWait
}

// Reserve waits for the memory of a chunk that has not been read yet. bytes may be somewhat too high. last is set if
// the chunk is known to end the body.
func (b *Body) Reserve(ctx context.Context, bytes int, last bool) *request.Error {
	data, held := b.content()
	if !held {
		return ErrSlowBody
	}
	size := min(len(data)+bytes, MaxBody)
	if last {
		b.length = size
	} else if b.length > len(data) {
		size = min(size, b.length)
	}
	refusal := b.reserve(ctx, size, b.maxWait())
	if refusal == nil && last { // its client has sent it all, so it is no slow upload
		b.Complete()
	}
	return refusal
}

// Arriving records that a part of a reserved chunk was read. It reports false if the upload has been dropped as slow.
func (b *Body) Arriving(bytes int) bool { return b.upload.Arrived(bytes) }

// Finish is Append for the last chunk, which may be empty.
func (b *Body) Finish(ctx context.Context, chunk []byte) *request.Error {
	data, _ := b.content()
	b.length = len(data) + len(chunk)
	return b.Append(ctx, chunk)
}

// TryAppend is Append, but returns ErrOverloaded instead of waiting. The chunk may then be appended again.
func (b *Body) TryAppend(chunk []byte) *request.Error {
	return b.append(context.Background(), chunk, 0)
}

func (b *Body) append(ctx context.Context, chunk []byte, wait time.Duration) *request.Error {
	data, held := b.content()
	size := len(data) + len(chunk)
	switch {
	case !held || !b.upload.Arrived(len(chunk)):
		return ErrSlowBody
	case size > MaxBody:
		return errBodyTooLarge
	}
	if refusal := b.reserve(ctx, size, wait); refusal != nil {
		return refusal
	}
	if cap(data) != b.capacity {
		data = append(make([]byte, 0, b.capacity), data...)
	}
	data = append(data, chunk...)
	if size == b.length && size > 0 {
		b.Complete()
	}
	b.setContent(data)
	return nil
}

// reserve gives the body the capacity for size bytes. A complete body must be within the budget, and not in an opening.
func (b *Body) reserve(ctx context.Context, size int, wait time.Duration) *request.Error {
	leavesOpening := size == b.length && size > 0 && b.holder != b.grant
	if size <= b.capacity && !leavesOpening {
		return nil
	}
	capacity, err := b.grow(ctx, size, b.capacity, wait)
	switch {
	case errors.Is(err, quota.ErrDropped):
		return ErrSlowBody
	case err != nil:
		return request.UnlessCanceled(ctx, ErrOverloaded)
	}
	b.capacity = capacity
	return nil
}

func (b *Body) setContent(data []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.released {
		b.data = data
	}
}

// grow reserves memory for size bytes in place of the present capacity, and returns the new one.
func (b *Body) grow(ctx context.Context, size, present int, wait time.Duration) (capacity int, err error) {
	capacity, full := b.growth(size)
	next, _ := b.growth(min(capacity+1, full))
	need := quota.Need{Full: int64(full), Next: int64(next - capacity), Limit: b.budget.limitFor(full)}
	grant := b.grant
	if step, ok := b.openingStep(size); ok && b.openings[step] != nil {
		grant = b.openings[step]
		need.Limit = need.Limit * openingSteps[step].eighths / 8
	}
	need.Bytes = int64(capacity)
	if grant == b.holder {
		need.Bytes -= int64(present)
	} else if b.length <= 0 && full == MaxBody {
		// It leaves room for those ahead of it to grow. Otherwise beginnings fill the budget, and finish one at a time.
		need.Full += (need.Limit - MaxBody) / 4
	}
	if err := grant.Grow(ctx, need, wait); err != nil {
		return 0, err
	}
	if grant != b.holder {
		b.holder.Release()
		b.holder = grant
	}
	return capacity, nil
}

// openingStep returns the first of openingSteps that holds size bytes of a body without a length.
func (b *Body) openingStep(size int) (step int, ok bool) {
	for i, s := range openingSteps {
		if b.length <= 0 && size <= s.size {
			return i, true
		}
	}
	return 0, false
}

// growth returns the capacity for size bytes, and the most that the body can take of the same quota.
func (b *Body) growth(size int) (capacity, full int) {
	if size <= b.length {
		return int(quota.Capacity(int64(size), int64(b.length))), b.length
	}
	full = MaxBody
	if step, ok := b.openingStep(size); ok {
		full = openingSteps[step].size
	}
	return min(2*size, full), full
}

// Complete records that the whole body has arrived.
func (b *Body) Complete() {
	for _, opening := range b.openings {
		opening.Complete()
	}
	b.grant.Complete()
}

// Charge reserves memory for what routing derives from the body, such as its tokens, until the
// request is routed. It reports false instead of waiting. A nil Body has no limit.
func (b *Body) Charge(bytes int) bool {
	if b == nil {
		return true
	}
	b.Complete() // or it would count as a slow upload
	if b.grant.Grow(context.Background(), quota.Need{Bytes: int64(bytes), Limit: b.budget.limitFor(bytes)}, 0) != nil {
		return false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.charged += bytes
	return true
}

// Replace gives a complete body other content, without waiting for memory. The old content counts
// until the body is released, because routing may still read it.
func (b *Body) Replace(data []byte) *request.Error {
	b.Complete()
	if b.grant.Grow(context.Background(), quota.Need{Bytes: int64(cap(data)), Limit: b.budget.limitFor(cap(data))}, 0) != nil {
		return ErrOverloaded
	}
	b.setContent(data)
	return nil
}

// Discharge ends all charges.
func (b *Body) Discharge() {
	b.mu.Lock()
	charged := b.charged
	b.charged = 0
	b.mu.Unlock()
	b.grant.Shrink(int64(charged))
}

// Bytes returns the content, which must not be modified, and protects it from eviction until
// the next call of Sent. It reports false once the body is released or evicted.
func (b *Body) Bytes() ([]byte, bool) {
	b.grant.Keep()
	return b.content()
}

func (b *Body) content() ([]byte, bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.data, !b.released
}

// Sent allows the body's eviction when others need its memory. It is then useful only for a
// retry, and an engine that does not stream responds only after the whole generation.
func (b *Body) Sent() { b.grant.Offer() }

// Release frees the body. It may be called more than once.
func (b *Body) Release() {
	b.discard()
	for _, opening := range b.openings {
		opening.Release()
	}
	b.grant.Release()
}

func (b *Body) discard() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.data = nil
	b.released = true
}
