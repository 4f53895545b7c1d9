// Package quota admits requests to a limited amount of memory. Nodes and routers share its rule:
//
//   - A request holds memory for the bytes that have arrived, not for the length that it declares (Capacity).
//   - An upload may grow only if it could also reach its full size beside the other uploads. The one that grew last
//     can therefore always finish, and partly read bodies cannot deadlock. Its full size must never rise.
//   - It also leaves headroom for the next step of each upload that is being read (Need.Next). Otherwise the beginnings
//     of many bodies would fill the memory, and they would finish one at a time.
//   - A slow upload is dropped only if that admits another request. Time in which it waits for memory, and so is not
//     read, does not count (Upload).
//   - A request that waits for complete ones keeps its turn. One that waits for uploads, which may take long, lets
//     others pass.
//
// The lock order is Quota.mu, then Upload.mu or a lock that a grant's onDrop takes.
package quota

import (
	"container/list"
	"context"
	"errors"
	"slices"
	"sync"
	"time"
)

// The reasons for a refusal.
var (
	ErrBusy    = errors.New("other requests use the memory")
	ErrDropped = errors.New("the request has lost its memory")
)

// Quota is memory that requests share. The zero value is ready for concurrent use.
type Quota struct {
	// Account, if set, is told of bytes that were admitted, or released if negative. It must not call the Quota.
	Account func(bytes int64)

	mu       sync.Mutex
	used     int64
	arriving int64       // the part of used that uploads hold
	capped   int64       // the part of arriving whose uploads have a Need.Cap
	planned  int64       // the next steps of the uploads that neither wait nor are slow
	spare    int64       // the part of used that offers hold
	uploads  list.List   // of *Grant whose body is incomplete
	offers   list.List   // of *Grant that others may evict, oldest first
	queue    []*waiter   // in the order of arrival
	timer    *time.Timer // admits waiters when the next upload becomes slow
}

// Need is a request for more memory.
type Need struct {
	Bytes int64 // to add to the grant
	Full  int64 // the most that an upload will hold in the end; 0 = no more than now
	Limit int64 // for the whole quota; a lower one leaves the rest to other requests
	Next  int64 // the Bytes of an upload's following Need; 0 = it neither asks for headroom nor leaves any
	// Cap is a second limit, which counts only the uploads whose first Need had one; 0 = none. Unlike a lower Limit, it
	// leaves headroom for other requests without letting them go first.
	Cap int64
}

// Grant is the memory of one request. It is safe for concurrent use, and must be released in the end. A nil Grant
// has no limit and holds nothing.
type Grant struct {
	quota  *Quota
	upload *Upload // nil = the request has arrived
	onDrop func()

	// Guarded by quota.mu.
	bytes, planned  int64
	arriving, offer *list.Element
	capped, ended   bool
}

// NewGrant returns an empty grant. upload is nil unless the request is still arriving. onDrop, if set, is called
// when another request takes the memory, and never after Release. It must not block or call the Quota.
func (q *Quota) NewGrant(upload *Upload, onDrop func()) *Grant {
	return &Grant{quota: q, upload: upload, onDrop: onDrop}
}

// Used returns the bytes of all grants.
func (q *Quota) Used() int64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.used
}

// Grow adds memory to the grant. It waits for at most timeout, and not at all if that is 0.
func (g *Grant) Grow(ctx context.Context, need Need, timeout time.Duration) error {
	if g == nil {
		return nil
	}
	w, err := g.quota.enter(g, need)
	if w == nil {
		return err
	}
	if timeout > 0 {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		select {
		case <-w.done:
		case <-ctx.Done():
		}
	}
	return g.quota.leave(w)
}

// enter returns no waiter if the outcome is known at once.
func (q *Quota) enter(g *Grant, need Need) (*waiter, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if g.ended {
		return nil, ErrDropped
	}
	q.planLocked(g, 0)
	if len(q.queue) == 0 && q.shortfallLocked(g, need).none() {
		q.grantLocked(g, need)
		return nil, nil
	}
	if !g.upload.pause() {
		return nil, ErrDropped
	}
	w := &waiter{grant: g, need: need, done: make(chan struct{}), err: ErrBusy}
	q.queue = append(q.queue, w)
	q.admitLocked()
	return w, nil
}

// leave ends a wait, after a last attempt.
func (q *Quota) leave(w *waiter) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if w.err == ErrBusy {
		q.admitLocked()
	}
	if i := slices.Index(q.queue, w); i >= 0 {
		q.queue = slices.Delete(q.queue, i, i+1)
		q.admitLocked()
	}
	return w.err
}

func (q *Quota) grantLocked(g *Grant, need Need) {
	if g.upload != nil && g.arriving == nil {
		g.arriving = q.uploads.PushBack(g)
		g.capped = need.Cap > 0
	}
	g.upload.resume()
	q.addLocked(g, need.Bytes)
	q.planLocked(g, need.Next)
}

func (q *Quota) planLocked(g *Grant, bytes int64) {
	q.planned += bytes - g.planned
	g.planned = bytes
}

func (q *Quota) addLocked(g *Grant, bytes int64) {
	g.bytes += bytes
	q.used += bytes
	if g.arriving != nil {
		q.arriving += bytes
	}
	if g.capped {
		q.capped += bytes
	}
	if g.offer != nil {
		q.spare += bytes
	}
	if q.Account != nil && bytes != 0 {
		q.Account(bytes)
	}
}

// update changes a grant that has not ended, and admits the requests that fit afterwards. It reports whether it did.
func (g *Grant) update(change func(q *Quota)) bool {
	if g == nil {
		return true
	}
	q := g.quota
	q.mu.Lock()
	defer q.mu.Unlock()
	if g.ended {
		return false
	}
	change(q)
	q.admitLocked()
	return true
}

// Bytes returns the size of the grant.
func (g *Grant) Bytes() int64 {
	if g == nil {
		return 0
	}
	g.quota.mu.Lock()
	defer g.quota.mu.Unlock()
	return g.bytes
}

// Resize replaces an estimate by the real size. It never waits: an excess delays later requests instead.
func (g *Grant) Resize(bytes int64) {
	g.update(func(q *Quota) { q.addLocked(g, bytes-g.bytes) })
}

// Shrink returns some of the memory.
func (g *Grant) Shrink(bytes int64) {
	g.update(func(q *Quota) { q.addLocked(g, -min(bytes, g.bytes)) })
}

// Complete records that the whole body has arrived. It reports false if the grant was dropped before.
func (g *Grant) Complete() bool {
	return g.update(func(q *Quota) { q.completeLocked(g) })
}

func (q *Quota) completeLocked(g *Grant) {
	if g.arriving != nil {
		q.uploads.Remove(g.arriving)
		q.arriving -= g.bytes
	}
	if g.capped {
		q.capped -= g.bytes
	}
	q.planLocked(g, 0)
	g.capped = false
	g.arriving = nil
	g.upload = nil
}

// Offer lets other requests evict a complete one, before any upload is dropped.
func (g *Grant) Offer() {
	g.update(func(q *Quota) {
		q.completeLocked(g)
		if g.offer == nil {
			g.offer = q.offers.PushBack(g)
			q.spare += g.bytes
		}
	})
}

// Keep ends an Offer.
func (g *Grant) Keep() {
	g.update(func(q *Quota) { q.keepLocked(g) })
}

func (q *Quota) keepLocked(g *Grant) {
	if g.offer != nil {
		q.offers.Remove(g.offer)
		q.spare -= g.bytes
		g.offer = nil
	}
}

// Release returns the memory and ends the grant. It may be called again.
func (g *Grant) Release() {
	g.update(func(q *Quota) { q.endLocked(g) })
}

func (q *Quota) endLocked(g *Grant) {
	q.completeLocked(g)
	q.keepLocked(g)
	q.addLocked(g, -g.bytes)
	g.ended = true
}
