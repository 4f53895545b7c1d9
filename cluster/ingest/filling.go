package ingest

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// A source that was taken over may lack what only its earlier reader knew: that one may
// have gone on without an owner that this one continues from, and then only the engine
// knows more; or the slot starts over, empty, although its engine is not. The catalog calls
// its ranks filling, and answers without them are not complete, until their reader says
// that they have what the engine can be asked for:
//
//	taken over          its streams are live        all of it applied        in the log
//	---|-----------------------|---------------------------|---------------------|
//	   | batches from the engine's buffer                  | Log.Filled          | complete
//
// An engine that does not answer is not waited for longer than Config.FillPatience: what
// it held is unknown then, and its stream's warning says so.

// filling is how far that is.
type filling struct {
	took    stages      // until now
	since   time.Time   // this reader has had the slot; zero = not yet
	written bool        // what is said by now is all that there was to ask for
	reached func() bool // it is applied where it must be
	asked   bool        // Log.Filled is under way
	at      time.Time
	backoff time.Duration
	token   uint64 // late answers are ignored
}

// stages are the moments in which a takeover got on.
type stages struct {
	begun   time.Time // the log gave the source to this reader
	owners  time.Time // they have said what they have, or the slot starts over
	engine  time.Time // it has said what came since
	applied time.Time // all of it, where it must be
}

// again begins a further life in the same takeover: the patience with its engine is the same.
func (f *filling) again() { *f = filling{token: f.token + 1, since: f.since, took: f.took} }

// filled tells what the takeover took, now that the log calls the slot whole.
func (sl *slot) filled() {
	t, now := &sl.fill.took, sl.src.loop.tl.Now()
	if t.begun.IsZero() || t.applied.IsZero() {
		return
	}
	ms := func(from, to time.Time) time.Duration { return to.Sub(from).Round(time.Millisecond) }
	sl.src.loop.log.Info("taken over: complete", "instance", sl.src.spec.Instance, "rank", sl.rank, "took", ms(t.begun, now),
		"owners", ms(t.begun, t.owners), "engine", ms(t.owners, t.engine), "applied", ms(t.engine, t.applied), "log", ms(t.applied, now))
}

// fillLook is how often slots that are being filled are looked at: it is a part of the time
// for which answers are incomplete.
const fillLook = 5 * time.Millisecond

// watchFilling looks after the slot until it is whole, or left.
func (l *loop) watchFilling(sl *slot) {
	l.filling[sl] = true
	if !l.fillTick {
		l.fillTick, l.fillDue = true, l.tl.Now()
		l.tl.AfterFunc(0, l.lookFilling)
	}
}

func (l *loop) lookFilling() {
	now := l.tl.Now()
	stalled := now.Sub(l.fillDue)
	l.fillDue = now.Add(fillLook)
	for sl := range l.filling {
		if stalled >= l.cfg.Tick && !sl.fill.since.IsZero() { // the engine could not be reached meanwhile
			sl.fill.since = extended(sl.fill.since, stalled, now)
		}
		if !sl.reg.Filling {
			delete(l.filling, sl)
			continue
		}
		sl.tickFilling(now)
	}
	if l.fillTick = len(l.filling) > 0; l.fillTick {
		l.tl.AfterFunc(fillLook, l.lookFilling)
	}
}

// tickFilling says that the slot is whole, when it is.
func (sl *slot) tickFilling(now time.Time) {
	f, l := &sl.fill, sl.src.loop
	if !sl.reg.Filling || sl.waiting {
		f.written = false
		return
	}
	if f.since.IsZero() {
		f.since = now
	}
	if sl.heir.unproved {
		if f.written = false; now.Sub(f.since) >= l.cfg.FillPatience && sl.silent() {
			sl.renew("its engine is gone, and nobody else knows what it has removed since")
		}
		return
	}
	if !sl.asFullAsCanBe(now) {
		f.written = false
		return
	}
	if !f.written {
		f.written, f.reached = true, sl.reach()
		f.took.engine = now
	}
	if f.asked || now.Before(f.at) || !f.reached() {
		return
	}
	f.took.applied = now
	f.asked, f.token = true, f.token+1
	token := f.token
	l.m.deps.Log.Filled(sl.src.spec.Instance, sl.rank, sl.reg.Life, sl.src.tenure, func(err error) {
		l.tl.Post(func() {
			if f := &sl.fill; f.token == token {
				// The flag itself goes away with a view.
				f.asked = false
				f.backoff = min(max(2*f.backoff, l.cfg.RetryMin), l.cfg.RetryMax)
				f.at = l.tl.Now().Add(f.backoff)
			}
		})
	})
}

// reach returns what says that all there is of the slot now is applied at all who answer
// for this reader's copies of it. A node to which the takeover is news may answer for a
// while from what the earlier reader wrote, and a dead one is waited for, and both delay
// acknowledgements; but who has Filled in its map knows of the takeover.
func (sl *slot) reach() func() bool {
	w := sl.src.loop.w
	if r, ok := w.(interface {
		Reach(indexer.GroupID, indexer.Slot) func() bool
	}); ok {
		return r.Reach(sl.src.group(), indexer.Slot(sl.reg.Slot))
	}
	mark := w.Written()
	return func() bool { return w.Applied() >= mark }
}

// asFullAsCanBe says whether nothing more of the past is to be expected.
func (sl *slot) asFullAsCanBe(now time.Time) bool {
	if !sl.canBeFilled() {
		return true
	}
	if now.Sub(sl.fill.since) >= sl.src.loop.cfg.FillPatience {
		for _, st := range sl.src.streams {
			if st.feeds(sl) && st.state == replaying && st.rep != nil && st.rep.progress {
				return false
			}
		}
		return true
	}
	for _, st := range sl.src.streams {
		if st.feeds(sl) && (st.state != live || st.short || st.hurried) {
			return false
		}
	}
	return len(sl.src.streams) > 0
}

// silent says whether no engine is there that could be asked.
func (sl *slot) silent() bool {
	return !slices.ContainsFunc(sl.src.streams, func(st *stream) bool { return st.feeds(sl) && st.state != idle })
}

// canBeFilled says whether the engine can be asked for what it holds.
func (sl *slot) canBeFilled() bool {
	rank := int64(-1)
	if sl.src.bindsHere() {
		rank = int64(sl.rank)
	}
	return sl.src.replayEndpoint(rank) != ""
}
