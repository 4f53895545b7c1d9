package send

import (
	"time"

	"github.com/kvcluster/kvcluster/indexer/metric"
	"github.com/kvcluster/kvcluster/shard"
)

// PeerStats counts what has been sent to one peer since New. The entry with this node's name counts the
// resyncs of local replicas.
type PeerStats struct {
	Up            bool   // a usable session exists
	Sessions      uint64 // sessions started
	Frames        uint64 // live frames, as opposed to those of resyncs
	Blocks        uint64 // blocks stored by those frames; Bytes/Blocks is a block's cost on the wire
	Known         uint64 // of Blocks, those sent as references to earlier frames of the session
	Bytes         uint64 // payload bytes of live frames, without link overhead
	ControlBytes  uint64 // payload bytes of control messages, including the last messages of resyncs
	ResyncFrames  uint64 // resync messages
	ResyncBytes   uint64 // their payload bytes
	Resyncs       uint64 // completed resyncs, each of one slot and one or more partitions
	FailedResyncs uint64
	SendErrors    uint64 // live frames that the link rejected
	// Unacked is the number of unacknowledged messages in the current session.
	Unacked uint64
}

// Stats is a snapshot of the counters.
type Stats struct {
	Peers map[string]PeerStats
	Slots int // slots that this node writes
	// Open and Missing count the in-sync and out-of-sync replicas of those slots on all owners and targets.
	Open, Missing  uint64
	HeldBytes      int64  // size of the frames buffered for resyncs
	Strayed        uint64 // dropped frames of slots that this node does not write
	Renewals       uint64 // requests for new incarnations
	ResyncRequests uint64 // resync requests from owners
	ClosedSources  uint64 // resyncs whose source was out of sync
	Overflows      uint64 // frame buffers that exceeded their limit
}

// Stats returns the current counters. It locks each slot briefly.
func (f *Fanout) Stats() Stats {
	t := f.table.Load()
	st := Stats{
		Peers: map[string]PeerStats{}, Slots: t.slots.live, HeldBytes: f.bufferedBytes.Load(),
		Strayed: f.count.strayed.Load(), Renewals: f.count.renewals.Load(), ResyncRequests: f.count.resyncRequests.Load(),
		ClosedSources: f.count.closedSources.Load(), Overflows: f.count.overflows.Load(),
	}
	f.writers.mu.Lock()
	writers := f.writers.all
	f.writers.mu.Unlock()
	for _, p := range f.peers.everSeen() {
		c := &p.count
		ps := PeerStats{
			Up: p.up(), Sessions: c.session.Load(), Frames: c.sent.frames.Load(), Blocks: c.sent.blocks.Load(), Known: c.sent.known.Load(), Bytes: c.sent.bytes.Load(),
			ControlBytes: c.control.Load(), ResyncFrames: c.resyncFrames.Load(), ResyncBytes: c.resyncBytes.Load(),
			Resyncs: c.resyncs.Load(), FailedResyncs: c.failed.Load(), SendErrors: c.sendErrors.Load(),
		}
		for _, w := range writers {
			if p.index < len(w.counts) {
				ps.Frames += w.counts[p.index].frames.Load()
				ps.Blocks += w.counts[p.index].blocks.Load()
				ps.Known += w.counts[p.index].known.Load()
				ps.Bytes += w.counts[p.index].bytes.Load()
			}
		}
		if s := p.cur.Load(); s != nil {
			acked := s.acked.Load()
			ps.Unacked = max(s.last.Load(), acked) - acked
		}
		st.Peers[p.name] = ps
	}
	for s := range t.slots.own {
		s.mu.Lock()
		for _, p := range f.peers.all() {
			want := t.want(s, p)
			if want.empty() {
				continue
			}
			n := uint64(want.count())
			if c := s.live(p); c != nil {
				have := c.open.clone()
				have.and(want)
				st.Open += uint64(have.count())
				n -= uint64(have.count())
			}
			st.Missing += n
		}
		s.mu.Unlock()
	}
	return st
}

// TakeWritten visits the words of frames that this node's ingest has written since the last
// call, by partition and stripe. A pair may be visited several times. Resyncs do not count.
func (f *Fanout) TakeWritten(visit func(partition uint32, stripe shard.Stripe, words uint64)) {
	for s := range f.table.Load().slots.own {
		s.mu.Lock()
		for p, words := range s.written {
			if words > 0 {
				visit(uint32(p), s.stripe, uint64(words))
			}
		}
		clear(s.written)
		s.mu.Unlock()
	}
}

// Progress describes this node's resyncs for one layout change.
type Progress struct {
	Job      uint64
	Replicas int // replicas that the targets need
	Open     int // of Replicas, those that are in sync
	// Bytes is the resync traffic sent to the targets since this node learned of the change. Rate is the recent
	// traffic in bytes per second. Both include unrelated resyncs to the same nodes.
	Bytes, Rate uint64
	Reported    bool // the job no longer waits for this node
}

// meter measures the resync traffic to a job's targets. reports.mu guards it.
type meter struct {
	first, last uint64    // byte counts at the first and the latest sample
	at          time.Time // time of the latest sample
	rate        float64   // bytes per second between the last two samples
}

// meterEvery is how often the rate of a job is measured.
const meterEvery = time.Second

func (m *meter) update(bytes uint64, now time.Time) {
	if m.at.IsZero() {
		*m = meter{bytes, bytes, now, 0}
		return
	}
	if d := now.Sub(m.at); d >= meterEvery {
		m.rate = float64(bytes-m.last) / d.Seconds()
		m.last, m.at = bytes, now
	}
}

// Progress returns this node's progress on each layout change in the current view.
func (f *Fanout) Progress() (out []Progress) {
	t := f.table.Load()
	if t.view == nil {
		return nil
	}
	now := time.Now()
	for i := range t.view.Jobs {
		j := &t.view.Jobs[i]
		p := Progress{Job: j.ID, Reported: !j.Waiting[f.cfg.Name]}
		targets := f.targetsOf(t, j)
		for s := range t.slots.own {
			s.mu.Lock()
			fresh := s.fresh
			s.mu.Unlock()
			if !fresh {
				continue
			}
			for _, to := range targets(s.stripe) {
				p.Replicas += to.parts.count()
			}
			n, _ := s.openAt(targets(s.stripe))
			p.Open += n
		}
		bytes := f.resyncBytesTo(j.Boots)
		f.reports.mu.Lock()
		if r := f.reports.jobs[j.ID]; r != nil {
			r.meter.update(bytes, now)
			p.Bytes, p.Rate = bytes-r.meter.first, uint64(r.meter.rate)
		}
		f.reports.mu.Unlock()
		out = append(out, p)
	}
	return out
}

func (f *Fanout) resyncBytesTo(targets map[string]uint64) (n uint64) {
	for name := range targets {
		n += f.peers.get(name).count.resyncBytes.Load()
	}
	return n
}

// CollectMetrics implements metric.Source.
func (f *Fanout) CollectMetrics(out metric.Sink) {
	s := f.Stats()
	var resyncs, failed, sendErrors uint64
	for _, p := range s.Peers {
		resyncs += p.Resyncs
		failed += p.FailedResyncs
		sendErrors += p.SendErrors
	}
	out.Counter("kvcluster_resyncs_total", "Replica resyncs completed by this ingest node.", resyncs)
	out.Counter("kvcluster_resync_failures_total", "Replica resyncs that failed.", failed)
	out.Counter("kvcluster_resync_overflows_total", "Resyncs that buffered too many live frames.", s.Overflows)
	out.Counter("kvcluster_resync_source_lost_total", "Resyncs whose source replica was out of sync.", s.ClosedSources)
	out.Counter("kvcluster_resync_requests_total", "Replicas that their owners reported as out of sync.", s.ResyncRequests)
	for cause, waited := range f.ResyncWaits() {
		out.Seconds("kvcluster_resync_wait_seconds_total", "Time during which a resync of this ingest node waited, by cause.", waited, "cause", cause)
	}
	out.Gauge("kvcluster_resync_buffered_bytes", "Bytes of live frames buffered until a resync ends.", float64(s.HeldBytes))
	out.Counter("kvcluster_fanout_send_errors_total", "Failed sends to owners.", sendErrors)
	out.Counter("kvcluster_fanout_stray_frames_total", "Frames of slots that this node does not ingest.", s.Strayed)
	out.Counter("kvcluster_fanout_renewals_total", "New incarnations requested because no in-sync replica was left.", s.Renewals)
	for state, n := range map[string]uint64{"in_sync": s.Open, "out_of_sync": s.Missing} {
		out.Gauge("kvcluster_fanout_replicas", "Replicas, on all owners, of the slots that this node ingests.", float64(n), "state", state)
	}
}
