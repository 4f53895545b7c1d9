package ingest

import "time"

// proposal repeats a Raft command until the view shows its effect and the caller stops asking.
// Replacing the value abandons the command, so that a late response is ignored.
type proposal struct {
	command any    // identifies the latest command
	attempt uint64 // that has no response yet; 0 = none
	retryAt time.Time
	delay   time.Duration
}

// propose calls send unless an attempt is under way, or the same command has just been sent. Its
// delay doubles from RetryMin to maxDelay. responded, if not nil, runs on the loop.
func (l *loop) propose(p *proposal, command any, maxDelay time.Duration, send func(done func(error)), responded func(error)) {
	now := l.tl.Now()
	if p.attempt == 0 && p.command != command {
		*p = proposal{command: command}
	}
	if now.Before(p.retryAt) {
		return
	}
	l.attempts++
	attempt := l.attempts
	p.attempt, p.retryAt = attempt, now.Add(l.cfg.LogTimeout)
	send(func(err error) {
		l.tl.Post(func() {
			if p.attempt != attempt {
				return
			}
			p.attempt, p.delay = 0, min(max(2*p.delay, l.cfg.RetryMin), maxDelay)
			if p.retryAt = l.tl.Now().Add(p.delay); responded != nil {
				responded(err)
			}
		})
	})
}

// pollEvery is short, because a mark, a paused stream or an unregistration waits for each poll.
const pollEvery = 5 * time.Millisecond

// watch polls a source for as long as it has a handover or a slot that waits for the owners.
func (l *loop) watch(s *source) {
	l.watched[s] = true
	l.startPolling()
}

func (l *loop) startPolling() {
	if l.pollDue.IsZero() {
		l.pollDue = l.tl.Now()
		l.tl.AfterFunc(0, l.poll)
	}
}

func (l *loop) poll() {
	now := l.tl.Now()
	late := now.Sub(l.pollDue)
	for s := range l.watched {
		again := s.pollHandover(now)
		for _, sl := range s.slots {
			if sl.reg.Filling {
				sl.pollCatchUp(now, late)
			}
			if sl.current != nil {
				sl.tickStanding(now)
			}
			again = again || sl.reg.Filling || sl.current != nil
		}
		if !again {
			delete(l.watched, s)
		}
	}
	l.reportPurges()
	if l.pollDue = (time.Time{}); len(l.watched)+len(l.purges) > 0 {
		l.pollDue = now.Add(pollEvery)
		l.tl.AfterFunc(pollEvery, l.poll)
	}
}
