package send

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// resyncNeed names a slot and a peer that needs a resync of it, or local replicas that must be freed.
type resyncNeed struct {
	s  *slot
	to *peer
}

const (
	// rescanInterval is how often Run scans without a wake-up, to start retries that are due. While no replica
	// is missing and no layout change runs, the interval starts at minIdleRescan and doubles up to
	// maxIdleRescan. A wake-up resets it.
	rescanInterval = 200 * time.Millisecond
	minIdleRescan  = time.Second
	maxIdleRescan  = 4 * time.Second
	// The delay between two scans is at least minScanDelay, and at least scanDelayFactor times the duration
	// of the last scan. That limits scans to a tenth of a core. One takes 4 ms for 2,000 slots and 8 nodes.
	// The delay also grows with the slots, so that the streams of a large failover share their scans.
	minScanDelay     = 2 * time.Millisecond
	scanDelayFactor  = 9
	scanDelayPerSlot = 30 * time.Microsecond
	// maxFreesPerScan spreads the end of a large move. Each slot's instruction has a message for each partition, which
	// delay the peer's frames.
	maxFreesPerScan = 128
	// fullScanPerSlot is the time, for each slot, during which scans may visit only the suspects. Some causes of a
	// missing replica, such as a failed send, name no slot.
	fullScanPerSlot = 300 * time.Microsecond
)

// Run resyncs replicas and reports layout changes until ctx is done. It returns after all its goroutines
// have exited.
func (f *Fanout) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	work := make(chan resyncNeed)
	for range f.cfg.Workers {
		wg.Go(func() { f.worker(ctx, work) })
	}
	timer := time.NewTimer(0)
	defer timer.Stop()
	var needs []resyncNeed
	idleDelay := minIdleRescan
	var nextFullScan time.Time
	for {
		select {
		case <-ctx.Done():
			return fmt.Errorf("fan-out %s: %w", f.cfg.Name, ctx.Err())
		default:
		}
		now := time.Now()
		next := f.expire(now)
		f.handleResyncRequests(f.table.Load())
		listed, all := f.suspects.take()
		t := f.table.Load() // after take, so that it has the changes for which slots were listed
		slots, visits := slices.Values(listed), len(listed)
		if all || !now.Before(nextFullScan) || t.view != nil && len(t.view.Jobs) > 0 {
			slots, visits = t.slots.own, t.slots.live
			nextFullScan = now.Add(time.Duration(visits) * fullScanPerSlot)
		}
		var idle bool
		needs, idle = f.scanSlots(t, slots, now, needs[:0])
		f.report(ctx, &wg, t, now)
		due := now.Add(rescanInterval)
		if idle && (t.view == nil || len(t.view.Jobs) == 0) {
			due = now.Add(idleDelay)
			idleDelay = min(2*idleDelay, maxIdleRescan)
		}
		if !next.IsZero() && next.Before(due) {
			due = next
		}
		delay := max(minScanDelay, scanDelayFactor*time.Since(now), time.Duration(visits)*scanDelayPerSlot)
		earliest := time.Now().Add(delay)
		timer.Reset(max(due.Sub(now), delay))
		// Dispatch resyncs to the workers until the next scan is due.
		for waiting := true; waiting; {
			var to chan resyncNeed
			var next resyncNeed
			f.backlog.Store(int64(len(needs)))
			i := f.next(needs)
			if i >= 0 {
				to = work
				next = needs[i]
			}
			select {
			case <-ctx.Done():
				waiting = false
			case to <- next:
				next.to.activeResyncs.Add(1)
				needs[i] = needs[0]
				needs = needs[1:]
			case <-f.workerIdle:
			case <-f.wake:
				timer.Reset(time.Until(earliest))
				waiting = time.Now().Before(earliest)
				idleDelay = minIdleRescan
			case <-timer.C:
				waiting = false
			}
		}
	}
}

// next returns the index of the next resync to dispatch, or -1 if none may start. A stalled target must not
// occupy all workers, so one worker is left for other targets if there are several workers.
func (f *Fanout) next(needs []resyncNeed) int {
	most := int64(max(1, f.cfg.Workers-1))
	return slices.IndexFunc(needs, func(n resyncNeed) bool { return n.to.activeResyncs.Load() < most })
}

// deadPeerWait is how long after its assignment to this node a slot opens no replica on a peer that appears dead. The
// rank would stay marked until that peer's session lapses. A session that lasts longer shows that gossip is wrong.
const deadPeerWait = 5 * time.Second

// isNew reports whether this node became the slot's writer less than deadPeerWait ago.
func (s *slot) isNew(now time.Time) bool { return now.Sub(s.since) < deadPeerWait }

func (f *Fanout) appearsDead(pe *peer) bool { return !pe.self() && !f.cfg.Alive(pe.name) }

// suspects lists the slots that have changed since the last scan, or that it found unsettled. A move of some streams
// then costs no scan of all others.
type suspects struct {
	all   atomic.Bool // something has changed for every slot
	mu    sync.Mutex
	slots []*slot
}

func (x *suspects) add(s *slot) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if !s.suspect {
		s.suspect = true
		x.slots = append(x.slots, s)
	}
}

func (x *suspects) take() (slots []*slot, all bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	slots, x.slots = x.slots, nil
	for _, s := range slots {
		s.suspect = false
	}
	return slots, x.all.Swap(false)
}

// scanSlots checks every replica of some of this node's slots. It opens empty replicas, frees unrouted ones, and appends
// the resyncs that can start to needs. It calls Config.Renew for slots with lost content once a receiver of that
// content is reachable. idle is true if no replica is missing or waits to be freed locally.
func (f *Fanout) scanSlots(t *table, slots iter.Seq[*slot], now time.Time, needs []resyncNeed) (_ []resyncNeed, idle bool) {
	if t.view == nil {
		return needs, true
	}
	idle = true
	deferred := 0
	retrying := 0
	frees := 0
	missing := newSet(t.partitions)
	covered := newSet(t.partitions)
	wanted := newSet(t.partitions) // missing on a reachable receiver
	all := f.peers.all()
	quarantines := make([]state.Quarantine, len(all))
	for i, pe := range all {
		quarantines[i] = t.quarantine(pe)
	}
	for s := range slots {
		s.mu.Lock()
		if s.gone || s.retired || t.slots.get(s.name.Group, s.name.Slot) != s {
			s.mu.Unlock()
			continue
		}
		settled := true
		clear(covered)
		if s.pend.parts != nil {
			covered.or(s.pend.parts)
		}
		clear(wanted)
		for i, pe := range all {
			want := t.want(s, pe)
			if !want.empty() && s.openEmpty(t, pe, now) {
				settled = false
			}
			if pe.index < len(s.replicas) {
				if rs := s.replicas[pe.index].resync; rs != nil && rs.complete {
					covered.or(rs.parts)
				}
			}
			stale := s.hasUnrouted(t, pe)
			if stale && !pe.self() {
				if frees++; frees <= maxFreesPerScan {
					s.freeUnrouted(t, pe)
				} else {
					settled = false
				}
				stale = false
			}
			c := s.live(pe)
			if c == nil {
				continue
			}
			redundant := t.none
			if !quarantines[i].IsZero() {
				redundant = s.redundant(t, pe)
				s.close(pe, redundant)
			}
			covered.or(c.open)
			settled = settled && !stale
			if stale && !now.Before(c.retryAt) {
				needs = append(needs, resyncNeed{s, pe})
				continue
			}
			copy(missing, want)
			missing.and(s.touched)
			missing.andNot(c.open)
			if !missing.empty() {
				settled = false
				wanted.or(missing)
				missing.andNot(redundant)
				switch {
				case c.resync != nil, missing.empty(), c.sess.lapsed.Load():
				case quarantines[i].Isolated(), s.isNew(now) && f.appearsDead(pe):
					deferred++
				case now.Before(c.retryAt):
					retrying++
				default:
					needs = append(needs, resyncNeed{s, pe})
				}
			}
		}
		copy(missing, s.touched)
		missing.andNot(covered)
		s.pendBlank(missing)
		if !settled || !missing.empty() {
			idle = false
			f.suspects.add(s)
		}
		if missing.meets(wanted) && !now.Before(s.renewAt) {
			s.renewAt = now.Add(f.cfg.RenewEvery)
			f.count.renewals.Add(1)
			f.log.Warn("no replica of a slot's blocks is left; starting a new incarnation", "slot", s.name, "partitions", missing.count())
			f.cfg.Renew(s.name.Group, s.name.Slot, s.name.Incarnation)
		}
		s.mu.Unlock()
	}
	f.waits.hold(waitDeferred, deferred)
	f.waits.hold(waitRetry, retrying)
	return needs, idle
}
