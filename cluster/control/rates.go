package control

import (
	"math"
	"time"

	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
)

const (
	// rateSpan is the time constant of a source's event rate, and minRateSpan the shortest measurement that counts.
	rateSpan    = 30 * time.Second
	minRateSpan = 8 * time.Second
)

// Intake is a member's report on the streams that it ingests.
type Intake struct {
	Behind  bool           `msgpack:"Behind"` // it has paused streams, or is about to
	Sources []SourceIntake `msgpack:"Sources"`
	// Cause is the result of Pressure.Behind. Utilization is that of its network link or CPU, if it knows
	// their limits.
	Cause       string  `msgpack:"Cause,omitempty"`
	Utilization float64 `msgpack:"Utilization,omitempty"`
	Queued      bool    `msgpack:"Queued,omitempty"`    // see admission.Pressure
	Throttled   bool    `msgpack:"Throttled,omitempty"` // see admission.Sample
	Loading     bool    `msgpack:"Loading,omitempty"`   // see stream.Manager.Loading
	Replayed    uint64  `msgpack:"Replayed,omitempty"`  // see stream.Manager.ReplayedBytes
	// Unreachable has the sources whose engines it cannot connect to.
	Unreachable []uint64 `msgpack:"Unreachable,omitempty"`
}

// SourceIntake describes one source in an Intake.
type SourceIntake struct {
	ID       uint64 `msgpack:"i"`
	Bytes    uint64 `msgpack:"b"`           // of live events, since the member opened the source
	Waiting  bool   `msgpack:"w,omitempty"` // it has a backlog, so Bytes understates its load
	Fixed    bool   `msgpack:"f,omitempty"` // a handover could lose its blocks, or a failover its backlog
	NoReplay bool   `msgpack:"n,omitempty"` // its replay endpoint does not respond
	Idle     bool   `msgpack:"-"`           // it has had no events for a while
}

// omittedFromBrief reports whether a brief status omits the source.
func (s SourceIntake) omittedFromBrief() bool { return s.Idle && s.movable() && !s.NoReplay }

// movable reports whether a handover could begin now.
func (s SourceIntake) movable() bool { return !s.Fixed && !s.Waiting }

// streamRates measures the event rate of each source, across its ingest nodes.
type streamRates struct {
	meters   map[uint64]*rateMeter
	rates    map[uint64]float64        // see plan.Streams
	totals   map[string]plan.RateTotal // see plan.Streams
	movable  map[uint64]bool           // see plan.Streams
	noReplay map[uint64]bool           // see SourceIntake
	waiting  map[uint64]uint64         // the assignment epoch of each source that has a backlog, and whose blocks would survive a failover
}

// rateMeter has decaying sums of the intervals between two reports in which a source was current.
type rateMeter struct {
	// From the latest such report.
	epoch uint64 // the assignment epoch
	total uint64 // SourceIntake.Bytes
	at    time.Time

	bytes   float64
	seconds float64
}

func (r *streamRates) observe(now time.Time, v *state.View, replies []reply) {
	if r.meters == nil {
		r.meters = map[uint64]*rateMeter{}
		r.rates = map[uint64]float64{}
		r.movable = map[uint64]bool{}
		r.noReplay = map[uint64]bool{}
		r.waiting = map[uint64]uint64{}
	}
	for _, reply := range replies {
		for _, s := range reply.status.Intake.Sources {
			assigned := v.Assignment(s.ID)
			if assigned.Node != reply.member.Name {
				continue
			}
			m := r.meters[s.ID]
			if m == nil {
				m = &rateMeter{}
				r.meters[s.ID] = m
			}
			r.movable[s.ID] = s.movable()
			r.noReplay[s.ID] = s.NoReplay
			delete(r.waiting, s.ID)
			if s.Waiting && (!s.Fixed || catchesUp(v, s.ID)) { // a failover that has not ended can be repeated
				r.waiting[s.ID] = assigned.AssignmentEpoch
			}
			if !s.Waiting {
				m.add(now, assigned.AssignmentEpoch, s.Bytes)
			}
			if m.seconds >= minRateSpan.Seconds() {
				r.rates[s.ID] = m.bytes / m.seconds
			}
		}
	}
	r.totals = map[string]plan.RateTotal{}
	for id := range r.meters {
		node := v.Assignment(id).Node
		if rate, measured := r.rates[id]; measured && node != "" {
			r.totals[node] = r.totals[node].Add(rate)
		}
		if node == "" {
			delete(r.meters, id)
			delete(r.rates, id)
			delete(r.movable, id)
			delete(r.noReplay, id)
			delete(r.waiting, id)
		}
	}
}

func (m *rateMeter) add(now time.Time, epoch, total uint64) {
	if !m.at.IsZero() && epoch == m.epoch && total >= m.total {
		elapsed := now.Sub(m.at).Seconds()
		decay := math.Exp(-elapsed / rateSpan.Seconds())
		m.bytes = decay*m.bytes + float64(total-m.total)
		m.seconds = decay*m.seconds + elapsed
	}
	m.epoch = epoch
	m.total = total
	m.at = now
}

// total returns the sum of the measured rates.
func (r *streamRates) total() (sum float64) {
	for _, rate := range r.rates {
		sum += rate
	}
	return sum
}

// mean returns the average rate of the sources, or 0 if none was measured. It needs no minRateSpan, so a leader that
// has just replaced a full one has it after two reports.
func (r *streamRates) mean() float64 {
	var bytes, seconds float64
	for _, m := range r.meters {
		bytes = bytes + m.bytes
		seconds = seconds + m.seconds
	}
	if seconds == 0 {
		return 0
	}
	return bytes / seconds
}
