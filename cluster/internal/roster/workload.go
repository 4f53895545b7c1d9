package roster

import (
	"cmp"
	"maps"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
)

// workload says whether a process keeps up with its work.
type workload struct {
	// From its responses.
	respondedAt time.Time // when it last responded
	utilization float64
	throttled   bool              // see Report.Throttled
	loading     bool              // see Report.Loading
	queuedAt    time.Time         // when it last reported queued work
	bytes       map[uint64]uint64 // see Report.Bytes
	read        float64           // live event bytes per weight; each round halves those of the earlier ones
	replayTotal uint64            // see Report.Replayed
	hasBaseline bool              // replayTotal is from this term
	replaying   bool              // that total rose in its latest response
	replayed    float64           // like read, for replays

	// Its latest time behind.
	behindSince time.Time          // the first report
	behindAt    time.Time          // the last report
	tolerance   admission.Deadline // runs during that time
	staysBehind bool               // that deadline has expired
	cause       string

	// Its streams with a backlog.
	waiting       int
	mostWaiting   int       // since it fell behind, or since Roster.lastChange
	fewestWaiting int       // since mostWaiting
	progressedAt  time.Time // when those counts began, or fewestWaiting last fell
	resyncedAt    time.Time // when resyncs last added to the load

	// From the shard map.
	streams    int
	relievedAt time.Time // see noteStreams

	// From this node's decisions.
	bestRead      float64   // the most that it has read from the start of its quarantine on
	knowsBestRead bool      // this node began that quarantine, so it knows bestRead
	abandonedAt   time.Time // when its quarantine ended because the others had no headroom
	heldUntil     time.Time // see Roster.Hold
}

// measure updates a member's workload from its report. resyncTarget is set if a resync is sent to it.
func (r *Roster) measure(member *record, report *Report, round *Round, resyncTarget bool) {
	now := round.Began
	workload := &member.workload
	if len(r.view.Jobs) > 0 {
		workload.resyncedAt = now
	}
	workload.noteStreams(now, r.view.Workload(member.Name).Sources)
	if report.Outcome == Responded {
		member.checks.unreported = false
		workload.noteResponse(now, report, cmp.Or(member.Weight, 1), round.Brief)
	}

	sinceBehind := now.Sub(workload.behindAt)
	wasBehind := workload.lastSeenBehind() && sinceBehind <= catchUpPeriods*r.cfg.Period
	switch {
	case report.behind(round.UnderPressure, wasBehind):
		r.noteBehind(now, member, report, resyncTarget)
	case report.Outcome == Responded && sinceBehind > r.round()*3/2: // one good round is no recovery
		workload.resetTolerance()
	}
}

// noteBehind records a round in which a member is behind, and decides whether it has been so for too long.
func (r *Roster) noteBehind(now time.Time, member *record, report *Report, resyncTarget bool) {
	workload := &member.workload
	sinceBehind := now.Sub(workload.behindAt)
	workload.behindAt = now
	fellBehind := sinceBehind >= trialPeriods*r.cfg.Period
	if fellBehind || report.Cause != "" { // a report without a cause continues the last one
		workload.cause = report.Cause
	}
	workload.noteBacklog(now, fellBehind || r.lastChange.After(workload.progressedAt))

	if !workload.tolerance.Set() || sinceBehind > catchUpPeriods*r.cfg.Period {
		wait := r.cfg.Period - r.round()                     // each report stands for a round
		if member.inQuarantine() && member.rung >= quarter { // it has failed its trial
			wait = 0
		}
		workload.tolerance = admission.NewDeadline(now, wait)
		workload.behindSince = now
	}
	if workload.loading && !member.waitsForDisk() { // its streams would begin their dumps again elsewhere
		workload.tolerance.Renew(now, r.cfg.Period)
	}

	// A resync is a passing load, and so are the handovers of a member that departs with current streams.
	streamsCurrent := report.Outcome == Responded && report.Waiting == 0
	handsOver := member.departs() && streamsCurrent && report.Cause == string(admission.CPU)
	onlyResyncs := resyncTarget && len(workload.bytes) == 0
	workload.staysBehind = workload.tolerance.Expired(now, handsOver || onlyResyncs)
}

// throughput includes replays, because they take the place of live events.
func (w *workload) throughput() float64 { return w.read + w.replayed }

// noteStreams records when a member lost so many streams at once that it would seem slower.
func (w *workload) noteStreams(now time.Time, streams int) {
	if float64(streams) < slowerThan*float64(w.streams) {
		w.relievedAt = now
	}
	w.streams = streams
}

func (w *workload) resetTolerance() {
	w.tolerance = admission.Deadline{}
	w.staysBehind = false
}

func (w *workload) lastSeenBehind() bool {
	return w.tolerance.Set() && !w.respondedAt.After(w.behindAt)
}

func (w *workload) noteResponse(now time.Time, report *Report, weight float64, brief bool) {
	var read uint64
	for source, total := range report.Bytes {
		if before, known := w.bytes[source]; known && total >= before {
			read += total - before
		}
	}
	w.read += float64(read) / weight
	w.replaying = w.hasBaseline && report.Replayed > w.replayTotal
	if w.replaying {
		w.replayed += float64(report.Replayed-w.replayTotal) / weight
	}
	w.replayTotal = report.Replayed
	w.hasBaseline = true
	if brief && w.bytes != nil {
		maps.Copy(w.bytes, report.Bytes)
	} else {
		w.bytes = report.Bytes
	}
	w.respondedAt = now
	w.utilization = report.Utilization
	w.waiting = report.Waiting
	w.throttled = report.Throttled
	w.loading = report.Loading
	if report.Queued {
		w.queuedAt = now
	}
}

// noteBacklog tracks whether the number of waiting streams falls. begins is set if earlier numbers are no measure,
// because the member has just fallen behind or its load has changed.
func (w *workload) noteBacklog(now time.Time, begins bool) {
	switch {
	case begins || w.mostWaiting == 0:
		w.mostWaiting = w.waiting
		w.fewestWaiting = w.waiting
		w.progressedAt = now
	case w.waiting > w.mostWaiting:
		w.mostWaiting = w.waiting
		w.fewestWaiting = w.waiting
	case w.waiting < w.fewestWaiting:
		w.fewestWaiting = w.waiting
		w.progressedAt = now
	}
}

// advanceTrial counts the time for which a member has kept up on its rung. Time in which its load is still on the way does
// not count.
func (r *Roster) advanceTrial(member *record) {
	if !r.keepsUp(member) {
		member.resetTrial()
		return
	}
	if !member.trial.Set() {
		member.trial = admission.NewDeadline(r.now, trialPeriods*r.cfg.Period)
	}
	loadIsMoving := len(r.view.Jobs)+len(r.view.Handovers()) > 0
	member.passedTrial = member.trial.Expired(r.now, loadIsMoving)
	if member.passedTrial && member.rung == top {
		member.onProbation = false
	}
	member.workload.bestRead = max(member.workload.bestRead, member.workload.throughput())
}

// keepsUp reports whether a member has kept up for a whole period.
func (r *Roster) keepsUp(member *record) bool {
	return r.isPresent(member) && r.within(1, member.workload.respondedAt) && !r.within(1, member.workload.behindAt)
}

// resyncedLately reports whether resyncs, which are a passing load, may explain why a member is behind.
func (r *Roster) resyncedLately(member *record) bool {
	return r.within(trialPeriods, member.workload.resyncedAt)
}

// KeptUp reports whether a member was not behind in its latest report.
func (r *Roster) KeptUp(name string) bool {
	member := r.find(name)
	return member != nil && member.workload.respondedAt.After(member.workload.behindAt)
}
