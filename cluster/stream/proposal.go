package stream

import "time"

// proposal is the retry state of a Raft command. The caller keeps calling propose until the view shows the
// command's effect. Resetting the value abandons the command, and a late response is then ignored.
type proposal struct {
	command any           // comparable key of the latest command; a new key resets the backoff
	attempt uint64        // ID of the attempt that awaits its response; 0 = none
	retryAt time.Time     // earliest time of the next attempt
	delay   time.Duration // current backoff
}

// propose calls send to submit a Raft command, unless an attempt has been pending for less than LogTimeout, or the same
// command is still backing off. The backoff doubles from RetryMin to maxDelay.
//
// command identifies the content, so that a changed command need not wait for the backoff of the previous one. It is
// nil if the content never changes. responded, if not nil, receives the result on the loop.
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
	p.attempt = attempt
	p.retryAt = now.Add(l.cfg.LogTimeout)
	send(func(err error) {
		l.tl.Post(func() {
			if p.attempt != attempt {
				return
			}
			p.attempt = 0
			p.delay = min(max(2*p.delay, l.cfg.RetryMin), maxDelay)
			p.retryAt = l.tl.Now().Add(p.delay)
			if responded != nil {
				responded(err)
			}
		})
	})
}
