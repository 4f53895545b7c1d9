// Package budget holds request bodies, and what routing derives from them, within a memory limit.
package budget

import (
	"container/list"
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/apierror"
)

const (
	// MaxBody is the largest request body.
	MaxBody = 32 << 20
	// MinMemory is the smallest budget that admits a body of MaxBody bytes.
	MinMemory = 48 << 20
	// Larger bodies may fill less of the budget, so that uploads of images cannot starve text.
	smallBody, mediumBody = 256 << 10, 1 << 20
	// bodyWait is how long a request waits for memory.
	bodyWait = 10 * time.Second
	// While memory is short, an upload is dropped once it is uploadSlack behind minUploadRate,
	// in bytes per second.
	minUploadRate, uploadSlack = 256 << 10, time.Second
	sweepInterval              = 100 * time.Millisecond
)

var (
	errBodyTooLarge = apierror.New(http.StatusRequestEntityTooLarge, "body_too_large", "the request body exceeds %d MiB", MaxBody>>20)
	// ErrOverloaded means that the memory for request bodies is exhausted.
	ErrOverloaded = apierror.New(http.StatusServiceUnavailable, "overloaded", "too many request bodies are in transit; retry later, or raise --body-memory")
	// ErrSlowBody means that a request body missed its deadline.
	ErrSlowBody = apierror.New(http.StatusRequestTimeout, "body_timeout", "the request body arrived too slowly; send it again")
)

// Memory bounds the bytes of all bodies, and of what routing derives from them.
//
// A body reserves memory as it arrives. It may grow only if it could also reach its full length
// beside the other incomplete bodies. The body that grew last can therefore always finish, and
// uploads cannot deadlock.
type Memory struct {
	limit   int
	process Process // nil = none

	mu       sync.Mutex
	used     int
	arriving int           // the part of used that incomplete bodies hold
	uploads  list.List     // of *Body that are incomplete
	sent     list.List     // of *Body that are kept only for a retry, oldest first
	swept    time.Time     // when uploads was last searched in vain
	freed    chan struct{} // closed when memory may be available; nil without waiters
}

// Body is a request body within a Memory. One goroutine appends to it; the
// other methods are safe for concurrent use. Release it in the end.
type Body struct {
	budget *Memory
	length int // as declared; not positive if unknown
	// Guarded by budget.mu.
	data              []byte
	reserved, charged int
	upload, sent      *list.Element
	due               time.Time // when the upload becomes slow; zero while it grows
	released          bool
}

// New returns a budget of limit bytes.
func New(limit int) *Memory { return &Memory{limit: limit} }

// Process is the memory for requests in a process that also runs a node; see router.MemoryBudget.
type Process interface {
	Share() int64
	Add(bytes int64)
}

// processShares is the part of a Process for bodies of all sizes.
const processShares = 2

// NewWithin is New for a budget that shrinks to MinMemory as the node in its process fills. process may be nil.
func NewWithin(limit int, process Process) *Memory { return &Memory{limit: limit, process: process} }

func (m *Memory) addLocked(bytes int) {
	m.used += bytes
	if m.process != nil {
		m.process.Add(int64(bytes))
	}
}

// NewBody returns an empty body of a declared length, which is negative if unknown.
func (m *Memory) NewBody(length int64) (*Body, *apierror.Error) {
	if length > MaxBody {
		return nil, errBodyTooLarge
	}
	return &Body{budget: m, length: int(max(length, 0))}, nil
}

// Append adds a chunk, and may wait for memory.
func (b *Body) Append(ctx context.Context, chunk []byte) *apierror.Error {
	m := b.budget
	m.mu.Lock()
	data, due, released := b.data, b.due, b.released
	size, waited := len(data)+len(chunk), false
	if size > cap(data) {
		b.due = time.Time{}
	}
	m.mu.Unlock()
	switch {
	case released:
		return ErrSlowBody
	case size > MaxBody:
		return errBodyTooLarge
	case size > cap(data):
		capacity, full := b.growth(size)
		reserve := func() bool { return b.tryReserve(capacity, full) }
		waited = !reserve()
		if waited && !m.await(ctx, reserve) {
			return apierror.UnlessCanceled(ctx, ErrOverloaded)
		}
		data = append(make([]byte, 0, capacity), data...)
	}
	data = append(data, chunk...)

	now := time.Now()
	ahead := uploadSlack
	if !due.IsZero() && !waited {
		ahead = min(max(due.Sub(now), -uploadSlack)+time.Duration(len(chunk))*time.Second/minUploadRate, uploadSlack)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if !b.released {
		b.data, b.due = data, now.Add(ahead)
	}
	if size == b.length {
		b.completeLocked()
	}
	return nil
}

// growth returns the capacity for size bytes, and the length that the body is expected to reach.
func (b *Body) growth(size int) (capacity, full int) {
	switch {
	case size <= b.length:
		// Steps that end at the declared length leave a third of it as garbage.
		for capacity = b.length; capacity/4 >= size; {
			capacity /= 4
		}
		return capacity, b.length
	case size <= smallBody:
		return min(2*size, smallBody), smallBody
	}
	return min(2*size, MaxBody), MaxBody
}

// await repeats reserve until it succeeds, for at most bodyWait.
func (m *Memory) await(ctx context.Context, reserve func() bool) bool {
	ctx, cancel := context.WithTimeout(ctx, bodyWait)
	defer cancel()
	sweep := time.NewTicker(sweepInterval)
	defer sweep.Stop()
	for {
		freed := m.nextRelease()
		if reserve() {
			return true
		}
		select {
		case <-freed:
		case <-sweep.C:
		case <-ctx.Done():
			return false
		}
	}
}

func (b *Body) tryReserve(capacity, full int) bool {
	m := b.budget
	m.mu.Lock()
	defer m.mu.Unlock()
	if b.upload == nil {
		b.upload = m.uploads.PushBack(b)
		m.arriving += b.reserved
	}
	limit, growth := m.limitFor(full), capacity-b.reserved
	if !m.dropSlowLocked(func() bool { return m.arriving-b.reserved+full <= limit }) || !m.makeRoomLocked(growth, limit) {
		return false
	}
	m.addLocked(growth)
	m.arriving += growth
	b.reserved = capacity
	return true
}

func (m *Memory) limitFor(size int) int {
	limit := m.limit
	if m.process != nil {
		limit = min(limit, max(MinMemory, int(processShares*m.process.Share())))
	}
	switch {
	case size <= smallBody:
		return limit
	case size <= mediumBody:
		return limit / 8 * 7
	}
	return limit / 4 * 3
}

// makeRoomLocked drops sent bodies and then slow uploads until size more bytes fit in limit.
func (m *Memory) makeRoomLocked(size, limit int) bool {
	fits := func() bool { return m.used+size <= limit }
	for !fits() && m.sent.Len() > 0 {
		m.sent.Front().Value.(*Body).releaseLocked()
	}
	return m.dropSlowLocked(fits)
}

// dropSlowLocked drops slow uploads, the largest first, until enough reports true.
func (m *Memory) dropSlowLocked(enough func() bool) bool {
	if enough() {
		return true
	}
	now := time.Now()
	if now.Sub(m.swept) < sweepInterval {
		return false
	}
	var slow []*Body
	for e := m.uploads.Front(); e != nil; e = e.Next() {
		if b := e.Value.(*Body); !b.due.IsZero() && now.After(b.due) {
			slow = append(slow, b)
		}
	}
	slices.SortFunc(slow, func(a, b *Body) int { return b.reserved - a.reserved })
	for _, b := range slow {
		b.releaseLocked()
		if enough() {
			return true
		}
	}
	m.swept = now
	return false
}

func (m *Memory) nextRelease() <-chan struct{} {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.freed == nil {
		m.freed = make(chan struct{})
	}
	return m.freed
}

func (m *Memory) wakeLocked() {
	if m.freed != nil {
		close(m.freed)
		m.freed = nil
	}
}

// Used returns the reserved bytes.
func (m *Memory) Used() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.used
}

// Complete records that the whole body has arrived.
func (b *Body) Complete() {
	b.budget.mu.Lock()
	defer b.budget.mu.Unlock()
	b.completeLocked()
}

func (b *Body) completeLocked() {
	if m := b.budget; b.upload != nil {
		m.uploads.Remove(b.upload)
		m.arriving -= b.reserved
		b.upload = nil
		m.wakeLocked()
	}
}

// Charge reserves memory for what routing derives from the body, such as its tokens, until the
// request is routed. It reports false instead of waiting. A nil Body has no limit.
func (b *Body) Charge(bytes int) bool {
	return b == nil || b.charge(bytes, b.budget.limitFor(bytes))
}

func (b *Body) charge(bytes, limit int) bool {
	m := b.budget
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.makeRoomLocked(bytes, limit) || b.released {
		return false
	}
	m.addLocked(bytes)
	b.charged += bytes
	return true
}

// Discharge ends all charges.
func (b *Body) Discharge() {
	m := b.budget
	m.mu.Lock()
	defer m.mu.Unlock()
	if b.charged > 0 {
		m.addLocked(-b.charged)
		b.charged = 0
		m.wakeLocked()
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
	b.completeLocked()
	b.unlistLocked()
	if held := b.reserved + b.charged; held > 0 {
		b.budget.addLocked(-held)
		b.budget.wakeLocked()
	}
	b.data, b.reserved, b.charged, b.released = nil, 0, 0, true
}

func (b *Body) unlistLocked() {
	if b.sent != nil {
		b.budget.sent.Remove(b.sent)
		b.sent = nil
	}
}
