package quota

import (
	"cmp"
	"slices"
	"time"
)

// waiter is a call of Grant.Grow that could not be served at once.
type waiter struct {
	grant *Grant
	need  Need
	done  chan struct{} // closed when err is final
	err   error         // ErrBusy until then; guarded by Quota.mu
}

// shortfall is what other requests must release before a need is met, in bytes. It is met if none is positive.
type shortfall struct {
	uploads int64 // so that the request could reach its full size
	capped  int64 // the same, within its Need.Cap
	total   int64 // so that it fits now
}

func (s shortfall) none() bool { return s.uploads <= 0 && s.capped <= 0 && s.total <= 0 }

func (q *Quota) shortfallLocked(g *Grant, need Need) shortfall {
	others := q.arriving
	if g.arriving != nil {
		others -= g.bytes
	}
	full := max(need.Full, g.bytes+need.Bytes)
	if need.Next > 0 {
		full += q.planned
	}
	short := shortfall{
		uploads: others + full - need.Limit,
		total:   q.used + need.Bytes - need.Limit,
	}
	if need.Cap > 0 {
		short.capped = q.capped + full - need.Cap
		if g.capped {
			short.capped -= g.bytes
		}
	}
	return short
}

// admitLocked serves the waiters that fit, or that fit without offers and slow uploads.
func (q *Quota) admitLocked() {
	if len(q.queue) == 0 {
		return
	}
	now := time.Now()
	slow := q.findSlowLocked(now)
	var reserved int64 // new requests with a limit up to this one stay behind an earlier waiter
	q.queue = slices.DeleteFunc(q.queue, func(w *waiter) bool {
		g := w.grant
		short := q.shortfallLocked(g, w.need)
		switch {
		case g.ended:
			w.err = ErrDropped
		case g.bytes == 0 && w.need.Limit <= reserved: // a holder always passes, since the waiter may need its memory
			return false
		case short.uploads > slow.bytes || short.capped > slow.capped:
			return false
		case short.total > slow.bytes+q.spare || !q.reclaimLocked(w, &slow, now):
			reserved = max(reserved, w.need.Limit)
			return false
		default:
			q.grantLocked(g, w.need)
			w.err = nil
		}
		close(w.done)
		return true
	})
	switch {
	case len(q.queue) == 0:
	case q.timer == nil:
		q.timer = time.AfterFunc(slow.next.Sub(now), q.admit)
	default:
		q.timer.Reset(slow.next.Sub(now))
	}
}

func (q *Quota) admit() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.admitLocked()
}

// slowUploads lists the uploads that may be dropped.
type slowUploads struct {
	grants []*Grant // the largest first
	bytes  int64
	capped int64     // the part of bytes that counts against a Need.Cap
	next   time.Time // no other upload becomes slow before then
}

func (s *slowUploads) count(g *Grant, bytes int64) {
	s.bytes += bytes
	if g.capped {
		s.capped += bytes
	}
}

// take removes the largest upload that lessens a shortfall, or returns nil.
func (s *slowUploads) take(short shortfall) *Grant {
	i := slices.IndexFunc(s.grants, func(g *Grant) bool { return g.capped || short.capped <= 0 })
	if i < 0 {
		return nil
	}
	g := s.grants[i]
	s.grants = slices.Delete(s.grants, i, i+1)
	s.count(g, -g.bytes)
	return g
}

func (q *Quota) findSlowLocked(now time.Time) slowUploads {
	slow := slowUploads{next: now.Add(Slack)}
	for e := q.uploads.Front(); e != nil; e = e.Next() {
		g := e.Value.(*Grant)
		switch due := g.upload.slowAt(); {
		case due.IsZero():
		case !due.After(now):
			q.planLocked(g, 0)
			slow.grants = append(slow.grants, g)
			slow.count(g, g.bytes)
		case due.Before(slow.next):
			slow.next = due
		}
	}
	slices.SortStableFunc(slow.grants, func(a, b *Grant) int { return cmp.Compare(b.bytes, a.bytes) })
	return slow
}

// reclaimLocked takes memory from other requests until the waiter fits. It fails if an upload has just caught up.
func (q *Quota) reclaimLocked(w *waiter, slow *slowUploads, now time.Time) bool {
	for !w.grant.ended {
		switch short := q.shortfallLocked(w.grant, w.need); {
		case short.none():
			return true
		case max(short.uploads, short.capped) <= 0 && q.offers.Len() > 0:
			q.dropLocked(q.offers.Front().Value.(*Grant))
		default:
			g := slow.take(short)
			if g == nil {
				return false
			}
			if g.upload.dropIfSlow(now) {
				q.dropLocked(g)
			}
		}
	}
	return false
}

func (q *Quota) dropLocked(g *Grant) {
	q.endLocked(g)
	if g.onDrop != nil {
		g.onDrop()
	}
}
