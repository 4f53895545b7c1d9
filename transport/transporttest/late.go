package transporttest

import (
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// OnBacklog implements transport.Loop.
func (l *loop) OnBacklog(report func([]transport.Backlog)) { l.report = report }

// Unreported implements transport.Loop.
func (l *loop) Unreported(now time.Time) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	age := now.Sub(l.mu.unreported)
	if l.mu.ended || l.mu.unreported.IsZero() || age < transport.LateAfter {
		return 0
	}
	return age
}

// auditInput reports the late subscriptions. It does so before Unreported stops counting them.
func (l *loop) auditInput() {
	now := time.Now()
	l.mu.Lock()
	late, _ := l.unreadLocked(now)
	l.mu.Unlock()
	if l.report != nil && (l.wasLate || len(late) > 0) {
		l.report(late)
	}
	l.wasLate = len(late) > 0

	l.mu.Lock()
	defer l.mu.Unlock()
	_, l.mu.unreported = l.unreadLocked(now)
}

// unreadLocked returns the subscriptions whose input is late, and the arrival of the oldest other input.
func (l *loop) unreadLocked(now time.Time) (late []transport.Backlog, oldest time.Time) {
	for _, s := range l.mu.ready {
		sub, ok := s.recv.(subscription)
		if !ok || len(s.inbox.events) == 0 {
			continue
		}
		switch arrived := s.inbox.events[0].arrived; {
		case now.Sub(arrived) >= transport.LateAfter:
			late = append(late, transport.Backlog{Handler: sub.SubscribeHandler, Since: arrived})
		case oldest.IsZero() || arrived.Before(oldest):
			oldest = arrived
		}
	}
	return late, oldest
}
