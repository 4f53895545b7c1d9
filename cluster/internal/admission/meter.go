package admission

import "time"

const (
	// CurrentWithin is the lag up to which a stream counts as current.
	CurrentWithin = 250 * time.Millisecond
	// MarkFrom is the lag from which responses are marked.
	MarkFrom = time.Second

	spacingBatches = 64
)

// Meter measures a stream's lag without trusting the engine's clock. It has two kinds of evidence:
//
//   - Timestamps are free, but only raise a suspicion. A batch's age is its delay beyond that of the fastest batch.
//   - A ping needs no second clock. It shows that the network and the publisher's socket were empty when it was
//     sent. No later batch is older than that, so a ping corrects a clock that was slewed or stepped.
//
// The zero value has seen no batch.
type Meter struct {
	stamp   time.Duration // of the latest batch, on the engine's clock
	base    time.Duration // arrival minus stamp of a batch without delay
	age     time.Duration // of the latest batch
	through time.Duration // all that the publisher sent before this time has been read
	drained time.Duration // the same, as far as a ping has proved it
	spacing time.Duration // between the timestamps of recent batches, on average
	timed   bool          // the latest batch had a usable timestamp
	doubted bool          // see Doubt
}

// Rebases reports whether a batch cannot be compared with earlier ones, because it is the first or the engine's
// clock has stepped. OnBatch then takes it to be no older than its predecessor was.
func (m *Meter) Rebases(now, stamp time.Duration) bool {
	if stamp == 0 || stamp == m.stamp {
		return false
	}
	return m.stamp == 0 || stamp < m.stamp || now-stamp < m.base-MarkFrom
}

// Doubt keeps timestamps from reducing Lag below MarkFrom until the next OnDrained. A base that comes from a delayed batch
// hides that much of a backlog.
func (m *Meter) Doubt() { m.doubted = true }

// OnBatch records a live batch, and reports whether it seems late. stamp is 0 if the batch has none.
func (m *Meter) OnBatch(now, stamp time.Duration) (late bool) {
	m.timed = stamp != 0 && stamp != m.stamp
	if !m.timed {
		return false
	}
	offset := now - stamp
	if m.Rebases(now, stamp) {
		m.base = offset - min(m.age, now-m.through)
	} else if m.doubted { // a stream keeps its turn only while it is seen to gain
		m.through = max(m.through, min(m.through+stamp-m.stamp, now-MarkFrom))
	}
	m.observeSpacing(stamp - m.stamp)
	m.age = max(0, min(offset-m.base, now-m.drained))
	m.stamp = stamp
	m.base = offset - m.age
	if !m.doubted {
		m.through = max(m.through, now-m.age)
	}
	return m.age >= CurrentWithin
}

// observeSpacing averages over about spacingBatches. A pause or a step of the clock says nothing about a busy engine.
func (m *Meter) observeSpacing(gap time.Duration) {
	switch {
	case gap <= 0 || gap > MarkFrom:
	case m.spacing == 0:
		m.spacing = gap
	default:
		m.spacing += (gap - m.spacing) / spacingBatches
	}
}

// BacklogReaches estimates when n batches will be unread, if no more are read. It fails without timestamps.
func (m *Meter) BacklogReaches(n int) (at time.Duration, ok bool) {
	return m.through + time.Duration(n)*m.spacing, m.spacing > 0
}

// OnDrained records that all that the publisher sent before the given time has been read.
func (m *Meter) OnDrained(at time.Duration) {
	m.through = max(m.through, at)
	m.drained = max(m.drained, at)
	m.doubted = false
}

// Drained returns the latest time given to OnDrained.
func (m *Meter) Drained() time.Duration { return m.drained }

// AssumeCurrent takes the silence so far for idleness, so that Lag counts from now.
func (m *Meter) AssumeCurrent(now time.Duration) { m.through = max(m.through, now-CurrentWithin) }

// Timed reports whether the engine's timestamps would reveal a backlog.
func (m *Meter) Timed() bool { return m.timed && !m.doubted }

// Lag bounds the age of the oldest batch that was sent and not read. It grows on an idle stream unless the
// caller pings it.
func (m *Meter) Lag(now time.Duration) time.Duration { return now - m.through }

// Age returns the age of the latest batch at its arrival.
func (m *Meter) Age() time.Duration { return m.age }

// Sent converts an engine's timestamp to this node's clock. It fails until a live batch has had one.
func (m *Meter) Sent(stamp time.Duration) (_ time.Duration, ok bool) {
	return stamp + m.base, m.stamp != 0
}

// An age that varies by less than CurrentWithin/2 plus 1/maxSlew of the elapsed time, for steadyFor, is a clock's
// offset. chrony slews by a twelfth at most.
const maxSlew, steadyFor = 8, 3 * time.Second

// Trend tells a backlog from a clock correction on a stream that cannot be pinged. A step changes the age once, and
// a slew slowly. A queue keeps growing or shrinking. The zero value has seen no batch.
type Trend struct {
	age, since time.Duration // the age that has lasted, within the tolerance, since that time
	changes    int
}

// OnBatch records the age of a late batch.
func (t *Trend) OnBatch(now, age time.Duration) {
	if t.since == 0 || (age-t.age).Abs() > CurrentWithin/2+(now-t.since)/maxSlew {
		t.age = age
		t.since = now
		t.changes++
	}
}

// Backlog reports whether the age has changed again since it became notable.
func (t *Trend) Backlog() bool { return t.changes > 1 }

// Steady reports whether the age has lasted long enough to be a clock's offset.
func (t *Trend) Steady(now time.Duration) bool { return now-t.since >= steadyFor }
