package admission

import "time"

const (
	// CurrentWithin is the lag up to which a stream counts as current.
	CurrentWithin = 250 * time.Millisecond
	// MarkFrom is the lag from which responses are marked.
	MarkFrom = time.Second
	// An age that varies by less than steadyWithin for steadyFor is a clock offset: a real queue grows or shrinks.
	steadyWithin, steadyFor = 100 * time.Millisecond, 3 * time.Second
)

// Meter measures a stream's lag without trusting the engine's clock. It has two kinds of evidence:
//
//   - Timestamps are free. A batch's age is its delay beyond that of the fastest batch, so skew cancels out.
//   - A ping needs no clock. It shows that the network and the publisher's socket were empty when it was sent.
//
// The zero value has seen no batch.
type Meter struct {
	stamp   time.Duration // of the latest batch, on the engine's clock
	base    time.Duration // arrival minus stamp of a batch without delay
	age     time.Duration // of the latest batch
	through time.Duration // all that the publisher sent before this time has been read
	// steadyAge is the age that has lasted since steadySince.
	steadyAge, steadySince time.Duration

	timed    bool // the latest batch had a usable timestamp
	inEngine bool // the latest batch was already old when the publisher sent it
}

// OnBatch records a live batch, and reports whether it seems late. stamp is 0 if the batch has none.
func (m *Meter) OnBatch(now, stamp time.Duration) (late bool) {
	m.timed = stamp != 0 && stamp != m.stamp
	if !m.timed {
		return false
	}
	offset := now - stamp
	if m.stamp == 0 || stamp < m.stamp || offset < m.base-MarkFrom { // the clock has stepped, and the backlog has not
		m.base = offset - min(m.age, now-m.through)
	}
	m.stamp, m.base = stamp, min(m.base, offset)
	m.age = offset - m.base
	switch {
	case m.age < CurrentWithin || (m.age-m.steadyAge).Abs() > steadyWithin:
		m.steadyAge, m.steadySince = m.age, now
	case now-m.steadySince >= steadyFor:
		m.base, m.age = offset, 0
	}
	m.inEngine = m.age >= MarkFrom && now-m.age < m.through-CurrentWithin
	m.through = max(m.through, now-m.age)
	return m.age >= CurrentWithin
}

// OnDrained records that all that the publisher sent before the given time has been read.
func (m *Meter) OnDrained(at time.Duration) { m.through = max(m.through, at) }

// OnBacklog records that pings show a backlog, so that an age is not taken for a clock offset however constant it is.
func (m *Meter) OnBacklog(now time.Duration) { m.steadySince = now }

// Timed reports whether the engine's timestamps would reveal a backlog.
func (m *Meter) Timed() bool { return m.timed }

// Lag bounds the age of the oldest batch that was sent and not read. It grows on an idle stream unless the
// caller pings it.
func (m *Meter) Lag(now time.Duration) time.Duration { return now - m.through }

// Age returns the age of the latest batch at its arrival, or 0 if that has not changed for too long to tell it
// from a clock offset.
func (m *Meter) Age(now time.Duration) time.Duration {
	if now-m.steadySince >= steadyFor {
		return 0
	}
	return m.age
}

// InEngine reports whether batches wait inside the engine, where reading faster does not help.
func (m *Meter) InEngine(now time.Duration) bool { return m.inEngine && m.Age(now) > 0 }
