package transporttest

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// eventsPerTurn bounds the events of one socket that are handled before other sockets, posts and timers run.
const eventsPerTurn = 256

// loop implements transport.Loop with a goroutine and a channel.
type loop struct {
	// Immutable after construction.
	net  *Network
	host *Host // nil if the loop has no network card
	name string
	wake chan struct{} // holds a token when there may be work

	// These fields belong to the goroutine of Run.
	timers  transport.TimerHeap       // timers of AfterFunc
	sockets map[*socket]struct{}      // open sockets; end closes them
	running []func()                  // posts that runPosts is executing
	closing bool                      // end has begun; new sockets and timers are refused
	replays int                       // open replay sockets
	pace    func() time.Duration      // see SetPace; may be nil
	report  func([]transport.Backlog) // see OnBacklog; may be nil
	wasLate bool                      // the latest report was not empty

	// count holds the atomic counters that Stats reads.
	count struct {
		sockets                                                atomic.Int64
		messages, bytes, wakeups, tasks, connects, disconnects atomic.Uint64
	}

	// mu guards the fields that it contains, and the inboxes of the loop's sockets.
	mu struct {
		sync.Mutex
		posts   []func()  // posted functions that runPosts has not taken yet
		ready   []*socket // sockets with events in their inbox, each at most once
		started bool      // Run was called
		ended   bool      // posts are refused
		// unreported is the arrival of the oldest input that is neither handled nor reported as late; zero = none.
		unreported time.Time
	}
}

func newLoop(n *Network, name string) *loop {
	return &loop{net: n, name: name, wake: make(chan struct{}, 1), sockets: map[*socket]struct{}{}}
}

func (l *loop) signal() {
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

// Post implements transport.Loop.
func (l *loop) Post(fn func()) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.ended {
		return false
	}
	l.mu.posts = append(l.mu.posts, fn)
	l.signal()
	return true
}

// Run implements transport.Loop.
func (l *loop) Run(ctx context.Context) error {
	l.mu.Lock()
	started := l.mu.started
	l.mu.started = true
	l.mu.Unlock()
	if started {
		return fmt.Errorf("run loop %s: already running or ended: %w", l.name, transport.ErrClosed)
	}
	for ctx.Err() == nil {
		l.runPosts()
		l.timers.Run(time.Now())
		l.auditInput()
		handled := l.count.messages.Load()
		if l.drain() {
			continue
		}
		l.auditInput()
		if l.count.messages.Load() > handled {
			l.pause()
		}
		l.wait(ctx)
	}
	l.end()
	return nil
}

// SetPace implements transport.Loop. A loop counts as busy whenever it has handled a message.
func (l *loop) SetPace(period func() time.Duration) { l.pace = period }

// pause lets messages accumulate until the next period begins. As in package zmq, a replay is never paced.
func (l *loop) pause() {
	if l.pace == nil || l.replays > 0 {
		return
	}
	if period := l.pace(); period > 0 {
		time.Sleep(transport.UntilTogether(time.Now(), period))
	}
}

// wait blocks until there is work.
func (l *loop) wait(ctx context.Context) {
	var due <-chan time.Time
	if at, ok := l.timers.Next(); ok {
		t := time.NewTimer(time.Until(at))
		defer t.Stop()
		due = t.C
	}
	select {
	case <-l.wake:
	case <-due:
	case <-ctx.Done():
	}
	l.count.wakeups.Add(1)
}

// end refuses further posts, runs the accepted ones, and closes all sockets.
func (l *loop) end() {
	l.closing = true
	l.mu.Lock()
	l.mu.ended = true
	l.mu.Unlock()
	l.runPosts()
	for s := range l.sockets {
		s.Close()
	}
	l.timers.Clear()
}

func (l *loop) runPosts() {
	l.mu.Lock()
	l.running, l.mu.posts = l.mu.posts, l.running[:0]
	l.mu.Unlock()
	for i, fn := range l.running {
		l.running[i] = nil
		fn()
		l.count.tasks.Add(1)
	}
}

// drain drains each ready socket once, and reports whether sockets or posts are still pending.
func (l *loop) drain() (more bool) {
	l.mu.Lock()
	list := l.mu.ready
	l.mu.ready = nil
	l.mu.Unlock()
	for _, s := range list {
		s.drain()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.mu.ready) > 0 || len(l.mu.posts) > 0
}

// AfterFunc implements transport.Loop.
func (l *loop) AfterFunc(d time.Duration, fn func()) transport.Timer {
	if l.closing {
		return transport.ExpiredTimer()
	}
	return l.timers.Add(time.Now().Add(max(d, 0)), fn)
}

// Now implements transport.Loop.
func (l *loop) Now() time.Time { return time.Now() }

// Stats implements transport.Loop.
func (l *loop) Stats() transport.LoopStats {
	l.mu.Lock()
	pending := len(l.mu.posts)
	l.mu.Unlock()
	return transport.LoopStats{
		Name:         l.name,
		Sockets:      int(l.count.sockets.Load()),
		Messages:     l.count.messages.Load(),
		Bytes:        l.count.bytes.Load(),
		Wakeups:      l.count.wakeups.Load(),
		Tasks:        l.count.tasks.Load(),
		Connects:     l.count.connects.Load(),
		Disconnects:  l.count.disconnects.Load(),
		PendingPosts: pending,
	}
}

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
