// Package budget holds request bodies within a memory limit, together with what routing derives from them, such as
// tokens. Package quota decides which body gets memory when there is not enough for all.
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
	// Bodies above these sizes may fill only a part of the budget (limitFor), so that uploads of images cannot
	// starve text requests.
	smallBody  = 256 << 10
	mediumBody = 1 << 20
	// bodyWait is how long a request waits for memory.
	bodyWait = 10 * time.Second
	// undeclaredWait replaces bodyWait for a body without a declared length. Such bodies must each leave room for
	// MaxBody, so their queue moves more slowly.
	undeclaredWait = time.Minute
)

// openingSteps are allowances, in addition to the budget, for the beginning of a body without a declared length.
//
// In the budget itself, such a body would have to count as MaxBody, so a short chat would wait behind images. A
// large body keeps its beginning while it waits for the next step, so each step holds a queue of bodies: 384 and
// 144 with the default budget. A body waits only for a later allowance than the one that it holds, which excludes
// deadlocks.
var openingSteps = [...]struct {
	size    int
	eighths int64 // the allowance, in eighths of the budget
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
	// OnLongQueue is called when the beginnings of uploads without a length pile up, and again when they have
	// drained. Set it before the first use. It must not call the Memory.
	OnLongQueue func(long bool)

	limit    int
	process  Process // nil = none
	quota    quota.Quota
	openings [len(openingSteps)]quota.Quota
	// Guarded by the lock of the last opening step.
	queued    int64
	longQueue bool
}

// Body is a request body within a Memory. Only one goroutine may append to a Body; the other methods are safe for
// concurrent use. Call Release when the body is no longer needed.
type Body struct {
	budget   *Memory
	length   int // the declared length; not positive if unknown
	upload   quota.Upload
	grant    *quota.Grant
	openings [len(openingSteps)]*quota.Grant // nil unless a client sends the body without a length

	// Only for the goroutine that appends.
	capacity int          // the bytes that are reserved for data
	holder   *quota.Grant // the grant that covers capacity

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

// processShares is how many times Process.Share the bodies may take.
const processShares = 2

// NewWithin is New for a process that also runs a node. The budget shrinks toward MinMemory as the node's index
// fills the memory. The process may be nil.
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

// countQueued tracks the bytes in the last opening step, for OnLongQueue. A queue becomes long above an eighth of
// the budget, and stays long until it falls to half of that.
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

// Holdable returns the bytes that requests may keep while they wait for an engine. The rest admits new requests, which
// may be more urgent. With the default budget, even a body of MaxBody bytes still fits.
func (m *Memory) Holdable() int {
	return int(max(m.limitFor(MaxBody)-MaxBody, m.limitFor(0)/4))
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

// newBody returns a body that does not use the opening steps. If its length is unknown, the body must not wait for
// memory, because its final size may still rise.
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

// Reserve waits for the memory of a chunk that has not been read yet. The size in bytes may be somewhat too high.
// The caller sets last if the chunk is known to end the body.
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
	if refusal == nil && last { // the client has sent the whole body, so it must not be dropped as a slow upload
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
		// Leave room for the bodies ahead of this one to grow. Otherwise the beginnings of many bodies would fill
		// the budget, and the bodies would finish only one at a time.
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

// growth returns the capacity to reserve for size bytes, and the most that the body can ever take from the same
// quota.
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

// Charge reserves memory for what routing derives from the body, such as its tokens, until Discharge. It reports
// false instead of waiting for memory. A nil Body has no limit.
func (b *Body) Charge(bytes int) bool {
	if b == nil {
		return true
	}
	b.Complete() // otherwise the body could be dropped as a slow upload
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

// Discharge releases the memory of all calls of Charge.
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

// Size returns the memory that the body holds.
func (b *Body) Size() int { return int(b.grant.Bytes()) }

// Sent allows the body to be evicted when other requests need its memory. A sent body is useful only for a retry,
// and a response that is not streamed would keep the body for the whole generation.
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
