package admission

import (
	"context"
	"time"
)

// MaxExtension bounds the time by which pressure postpones a Deadline.
const MaxExtension = time.Minute

// MaxRenewal bounds the time during which progress renews a Deadline.
const MaxRenewal = 5 * time.Minute

// Deadline is a timeout that counts only time without pressure, so that overload is not taken for a failure.
// It always ends. The zero value is not set, and never expires.
type Deadline struct {
	began, checked, due, last time.Time
}

// NewDeadline returns a deadline that begins now.
func NewDeadline(now time.Time, timeout time.Duration) Deadline {
	return Deadline{began: now, due: now.Add(timeout), checked: now, last: now.Add(timeout + MaxExtension)}
}

// Set reports whether the deadline has begun.
func (d *Deadline) Set() bool { return !d.due.IsZero() }

// Waited returns the time since the deadline began, with or without pressure.
func (d *Deadline) Waited(now time.Time) time.Duration { return now.Sub(d.began) }

// Shorten leaves at most the given time without pressure.
func (d *Deadline) Shorten(now time.Time, left time.Duration) {
	if soon := now.Add(left); soon.Before(d.due) {
		d.due = soon
		d.checked = now
	}
}

// Expired reports whether the deadline has passed. With pressure, the time since the previous call does not count.
func (d *Deadline) Expired(now time.Time, pressure bool) bool {
	if !d.Set() {
		return false
	}
	if pressure {
		d.due = d.due.Add(now.Sub(d.checked))
	}
	d.checked = now
	return !now.Before(d.due) || !now.Before(d.last)
}

// Renew begins the timeout again, because the work has advanced.
func (d *Deadline) Renew(now time.Time, timeout time.Duration) {
	if began := d.began; d.Set() && d.Waited(now) <= MaxRenewal {
		*d = NewDeadline(now, timeout)
		d.began = began
	}
}

// WhileAdvancing returns a context for work of any size. It ends with the cause context.DeadlineExceeded after a timeout
// without progress. advanced is polled from one goroutine, with the time of the previous poll.
func WhileAdvancing(parent context.Context, timeout time.Duration, advanced func(since time.Time) bool) (context.Context, context.CancelFunc) {
	const polls = 20 // per timeout
	ctx, cancel := context.WithCancelCause(parent)
	since := time.Now()
	go func() {
		defer cancel(context.DeadlineExceeded)
		for d := NewDeadline(since, timeout); !d.Expired(since, false); {
			select {
			case <-ctx.Done():
				return
			case <-time.After(timeout / polls):
			}
			now := time.Now()
			if advanced(since) {
				d.Renew(now, timeout)
			}
			since = now
		}
	}()
	return ctx, func() { cancel(nil) }
}
