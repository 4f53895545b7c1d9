package send

import (
	"context"
	"maps"
	"math/bits"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard"
)

// reports tracks the layout changes (jobs) that wait for this node's report.
type reports struct {
	mu   sync.Mutex            // guards jobs and the fields of its values
	jobs map[uint64]*jobReport // by job ID
}

// jobReport is this node's progress on one job.
type jobReport struct {
	version uint64 // the version of this node's assignments that inSync and waits refer to
	// waits is what the targets must acknowledge before the report. It is recorded when inSync becomes true.
	waits   []wait
	inSync  bool          // all replicas were open at the targets at the last check
	sending bool          // a call of Config.Report is running
	sent    uint64        // the version of the latest report
	retryAt time.Time     // earliest time of the next report
	backoff time.Duration // delay after the last failure
	meter   meter         // resync throughput, for Progress
}

// report proposes completion for each job whose targets are in sync (M3). That requires that all replicas are
// open at the targets, and that the targets have acknowledged everything sent until the last one was opened.
// Each target then has all frames that were acknowledged without it.
func (f *Fanout) report(ctx context.Context, wg *sync.WaitGroup, t *table, now time.Time) {
	if t.view == nil {
		return
	}
	f.reports.mu.Lock()
	defer f.reports.mu.Unlock()
	seen := map[uint64]bool{}
	waiting := false
	version := t.view.Versions[f.cfg.Name]
	for i := range t.view.Jobs {
		j := &t.view.Jobs[i]
		if !j.Waiting[f.cfg.Name] {
			continue
		}
		seen[j.ID] = true
		r := f.reports.jobs[j.ID]
		if r == nil {
			r = &jobReport{}
			f.reports.jobs[j.ID] = r
		}
		r.meter.update(f.resyncBytesTo(j.Boots), now)
		if r.version != version {
			r.version, r.inSync, r.waits = version, false, nil
		}
		// After an accepted report, the delay only prevents a duplicate. A new version needs a new report.
		voided := r.backoff == 0 && r.sent != version
		if r.sending || now.Before(r.retryAt) && !voided {
			continue
		}
		boots, ok := f.boots(t.view, j)
		if !ok || !f.openAt(t, j) || !f.kept(t, j) {
			r.inSync = false
			continue
		}
		if !r.inSync {
			r.inSync, r.waits = true, f.sentTo(j)
		}
		waiting = true
		if !reached(r.waits) {
			continue
		}
		r.sending, r.sent = true, version
		out := state.Report{Job: j.ID, Node: f.cfg.Name, Version: version, Boots: boots}
		wg.Go(func() { f.sendReport(ctx, r, out) })
	}
	maps.DeleteFunc(f.reports.jobs, func(id uint64, r *jobReport) bool { return !seen[id] && !r.sending })
	f.reporting.Store(waiting)
}

// sendReport proposes one report. The job stays in f.reports until a view shows the report as applied.
func (f *Fanout) sendReport(ctx context.Context, r *jobReport, out state.Report) {
	ctx, cancel := context.WithTimeout(ctx, f.cfg.CallTimeout)
	defer cancel()
	err := f.cfg.Report(ctx, out)
	f.reports.mu.Lock()
	defer f.reports.mu.Unlock()
	r.sending = false
	if err == nil {
		f.log.Debug("layout change reported", "job", out.Job)
		r.backoff = 0
		r.retryAt = time.Now().Add(f.cfg.RetryMax)
		return
	}
	f.log.Info("report failed; it is tried again", "job", out.Job, "error", err)
	r.backoff = min(max(2*r.backoff, f.cfg.RetryMin), f.cfg.RetryMax)
	r.retryAt = time.Now().Add(r.backoff)
}

// boots returns the boot IDs of the job's targets. ok is false if a target has no session, or its process is
// not the one that the job began with.
func (f *Fanout) boots(v *state.View, j *state.Job) (boots map[string]uint64, ok bool) {
	boots = map[string]uint64{}
	for name, want := range j.Boots {
		var boot uint64
		if name == f.cfg.Name {
			if boot = f.cfg.Boot; boot == 0 {
				m, _ := v.Member(name)
				boot = m.Boot
			}
		} else if s := f.peers.get(name).cur.Load(); s != nil {
			boot = s.id.ReceiverBoot
		}
		if boot != want {
			return nil, false
		}
		boots[name] = boot
	}
	return boots, true
}

// openAt reports whether all replicas of this node's slots are open at the job's targets.
func (f *Fanout) openAt(t *table, j *state.Job) bool {
	targets := f.targetsOf(t, j)
	for s := range t.slots.own {
		if _, open := s.openAt(targets(s.stripe)); !open {
			return false
		}
	}
	return true
}

// kept reports whether each partition that loses an owner without a replacement has an open replica on another
// ready owner, for all of this node's slots. Being ready in the shard map is not enough: that owner's replica
// may be out of sync, and the departing owner may be the source of its resync.
func (f *Fanout) kept(t *table, j *state.Job) bool {
	for _, m := range j.Moves {
		if m.To != "" {
			continue
		}
		var keepers [shard.Stripes][]*peer
		for _, o := range t.view.Owners[m.Partition] {
			if o.Name != m.Drop && t.view.Ready(m.Partition, o.Name) {
				pe := f.peers.get(o.Name)
				for stripe := range o.Stripes().All() {
					keepers[stripe] = append(keepers[stripe], pe)
				}
			}
		}
		for s := range t.slots.own {
			if m.Stripes().Has(s.stripe) && !s.keptBy(keepers[s.stripe], int(m.Partition)) {
				return false
			}
		}
	}
	return true
}

func (s *slot) keptBy(keepers []*peer, partition int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.gone || s.retired || s.fresh && slices.ContainsFunc(keepers, func(pe *peer) bool {
		c := s.live(pe)
		return c != nil && c.open.has(partition)
	})
}

// target lists the partitions that a peer gains in a layout change.
type target struct {
	peer  *peer
	parts set
}

// targetsOf returns a lookup of a job's targets for the slots of one stripe.
func (f *Fanout) targetsOf(t *table, j *state.Job) func(shard.Stripe) []target {
	var known [shard.Stripes][]target
	return func(stripe shard.Stripe) []target {
		if known[stripe] != nil {
			return known[stripe]
		}
		for name := range j.Boots {
			to := target{f.peers.get(name), newSet(t.partitions)}
			for _, m := range j.Moves {
				if m.To == name && m.Stripes().Has(stripe) {
					to.parts.add(int(m.Partition))
				}
			}
			known[stripe] = append(known[stripe], to)
		}
		return known[stripe]
	}
}

// openAt returns how many of the slot's replicas are open at targets, and whether all are. An incarnation that
// awaits adoption counts as incomplete. Its content may exist only on the owners that the change replaces, and
// the adoption would not query them after the change commits.
func (s *slot) openAt(targets []target) (n int, all bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.gone || s.retired {
		return 0, true
	}
	if !s.fresh {
		return 0, false
	}
	all = true
	for _, t := range targets {
		c := s.live(t.peer)
		for i, w := range t.parts {
			if c != nil {
				n += bits.OnesCount64(w & c.open[i])
				w &^= c.open[i]
			}
			all = all && w == 0
		}
	}
	return n, all
}

// sentTo returns waits for everything sent to the job's remote targets so far.
func (f *Fanout) sentTo(j *state.Job) (out []wait) {
	for name := range j.Boots {
		if s := f.peers.get(name).cur.Load(); s != nil && name != f.cfg.Name {
			out = append(out, wait{s, s.last.Load()})
		}
	}
	return out
}

// reached reports whether all waits are acknowledged and none of their sessions is broken.
func reached(waits []wait) bool {
	for _, w := range waits {
		if w.s.broken.Load() || w.s.acked.Load() < w.n {
			return false
		}
	}
	return true
}
