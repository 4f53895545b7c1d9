package tree

import (
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// thread runs one lane: the only goroutine that applies its frames. It takes frames
// from the rings of all writers in turn, serves requests between batches, and parks
// on a channel when there is nothing to do.
type thread struct {
	lane   *Lane
	cpu    int  // core to run on, -1 = any
	frugal bool // there is a memory limit, against which pages that are kept would count

	rings atomic.Pointer[[]*ring]
	mu    struct {
		sync.Mutex
		requests []func(*Lane)
	}
	asked  atomic.Bool
	parked atomic.Bool
	wake   chan struct{}
	stop   atomic.Bool
	done   chan struct{}

	// The lane's own.
	started time.Time
	idle    time.Duration // spent without work, up to idleAt
	idleAt  time.Time     // when the present idle time began; zero = busy
	took    applyTimes

	// steps has a cache line for itself: writers read parked for every frame.
	_     [64]byte
	steps atomic.Uint64 // see indexer.Progress
	_     [64]byte
}

const (
	// batchFrames is how many frames of one ring are applied before the next ring's
	// turn, and before their room is given back.
	batchFrames = 32
	// spinRounds is how often an idle lane looks again before it parks: some microseconds.
	// Yielding in between would cost a locked thread two system calls. It does so only if the
	// last pause was shorter than worthSpinning, about what parking and waking cost both threads,
	// and never where only one goroutine can run: nobody could give it anything meanwhile.
	spinRounds    = 500
	worthSpinning = 20 * time.Microsecond
	// restsAfter is after how long without a frame a lane gives back the pages that it kept for more.
	restsAfter = time.Second
)

func newThread(l *Lane, cpu int, frugal bool) *thread {
	t := &thread{lane: l, cpu: cpu, frugal: frugal, wake: make(chan struct{}, 1), done: make(chan struct{})}
	t.rings.Store(new([]*ring))
	return t
}

// run is the lane's goroutine. It has a thread for itself only if that is pinned: every
// wake-up of such a goroutine takes two threads. A pinned thread is never given back to the
// scheduler: it ends with the goroutine.
func (t *thread) run(ready chan<- error) {
	defer close(t.done)
	if t.cpu >= 0 {
		runtime.LockOSThread()
		if err := pinThread(t.cpu); err != nil {
			ready <- err
			return
		}
	}
	t.started = time.Now()
	ready <- nil
	most := spinRounds
	if runtime.GOMAXPROCS(0) == 1 {
		most = 1
	}
	spins, patience := 0, most
	fed, fedAt := false, time.Time{} // frames came since it parked last, and when it parked after some
	for {
		framed := t.batch()
		worked := framed
		fed = fed || framed
		if t.asked.Load() {
			t.serve()
			worked = true
		}
		switch {
		case worked:
			if spins > 0 {
				spins, patience = 0, 1
				if t.leaveIdle() < worthSpinning {
					patience = most
				}
			}
			if !framed { // a request's caller is waiting for this processor
				patience = 1
			}
		case t.stop.Load():
			return
		case spins < patience:
			if spins == 0 {
				t.idleAt = time.Now()
			}
			spins++
		default:
			// What readers kept from being freed is freed now.
			for i := 0; i < 64 && t.lane.limbo.pieces > 0; i++ {
				t.lane.reclaim(reclaimBudget)
			}
			if fed {
				fed, fedAt = false, t.idleAt
			}
			t.lane.arena.busy = !t.frugal && time.Since(fedAt) < restsAfter
			t.lane.arena.shrink(1 << 10)
			t.park()
		}
	}
}

// leaveIdle returns how long the idle time was.
func (t *thread) leaveIdle() time.Duration {
	d := time.Since(t.idleAt)
	t.idle, t.idleAt = t.idle+d, time.Time{}
	return d
}

// busy is for how long the lane has had work since it began. It never goes back.
func (t *thread) busy() time.Duration {
	now := time.Now()
	if !t.idleAt.IsZero() {
		now = t.idleAt
	}
	return now.Sub(t.started) - t.idle
}

// batch applies some frames of every ring.
func (t *thread) batch() (worked bool) {
	for _, r := range *t.rings.Load() {
		before := r.done
		for range batchFrames {
			f := r.take()
			if f == nil {
				break
			}
			worked = true
			t.lane.Apply(f)
		}
		if r.done != before {
			t.steps.Add(1)
		}
		if took := r.publish(); took > 0 {
			t.took.add(took)
		}
	}
	return worked
}

func (t *thread) park() {
	t.parked.Store(true)
	if t.pending() {
		t.parked.Store(false)
		return
	}
	timer := time.NewTimer(parkTime(t.lane))
	select {
	case <-t.wake:
	case <-timer.C:
	}
	timer.Stop()
	t.steps.Add(1)
	t.parked.Store(false)
}

// parkTime is how long a lane sleeps at most: while something waits for a reader, it
// looks after it.
func parkTime(l *Lane) time.Duration {
	if l.limbo.pieces > 0 {
		return time.Millisecond
	}
	return restsAfter
}

func (t *thread) pending() bool {
	if t.asked.Load() || t.stop.Load() {
		return true
	}
	for _, r := range *t.rings.Load() {
		if r.next != r.head.Load() {
			return true
		}
	}
	return false
}

// nudge wakes the lane if it is parked.
func (t *thread) nudge() {
	if t.parked.Load() {
		select {
		case t.wake <- struct{}{}:
		default:
		}
	}
}

// request has the lane call f between two frames.
func (t *thread) request(f func(*Lane)) {
	t.mu.Lock()
	t.mu.requests = append(t.mu.requests, f)
	t.mu.Unlock()
	t.asked.Store(true)
	t.nudge()
}

func (t *thread) serve() {
	t.asked.Store(false)
	t.mu.Lock()
	requests := t.mu.requests
	t.mu.requests = nil
	t.mu.Unlock()
	for _, f := range requests {
		f(t.lane)
		t.steps.Add(1)
	}
}

func (t *thread) addRing(r *ring) {
	t.request(func(*Lane) {
		next := append(append([]*ring{}, *t.rings.Load()...), r)
		t.rings.Store(&next)
	})
}

// removeRings forgets rings whose writers are closed and that are empty.
func (t *thread) removeRings() {
	t.request(func(*Lane) {
		var next []*ring
		for _, r := range *t.rings.Load() {
			if !r.closed.Load() || r.next != r.head.Load() {
				next = append(next, r)
			}
		}
		t.rings.Store(&next)
	})
}
