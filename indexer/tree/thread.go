package tree

import (
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// thread is the goroutine that runs one lane. It applies frames from the rings of all writers in turn, runs
// requests between batches, and parks on a channel when it has no work.
type thread struct {
	// Immutable.
	lane          *Lane
	tid           int  // the OS thread of a pinned lane; set before it is ready
	memoryLimited bool // the index has a memory limit, so spare pages are not kept while busy

	cpu   atomic.Int32            // the CPU to which the lane is pinned; -1 = none
	rings atomic.Pointer[[]*ring] // copy-on-write; only the lane's goroutine replaces it
	mu    struct {
		sync.Mutex
		requests []func(*Lane) // functions to run on the lane's goroutine
	}
	hasRequests atomic.Bool   // set after a request is queued, so the lane can check without mu
	parked      atomic.Bool   // the goroutine is blocked on wake, or is about to check for work and block
	wake        chan struct{} // wakes a parked goroutine; capacity 1
	stop        atomic.Bool   // makes the goroutine exit when it has no more work
	done        chan struct{} // closed when the goroutine exits
	stalled     atomic.Uint64 // writes that had to wait for space in a ring, including those of closed writers

	// These fields belong to the lane's goroutine.
	started time.Time     // when the goroutine started
	idle    time.Duration // total length of the completed idle periods
	idleAt  time.Time     // start of the current idle period; zero while busy
	took    applyTimes    // latency histogram of sampled frames

	// steps has its own cache line, because writers read parked for every frame.
	_     [64]byte
	steps atomic.Uint64 // see indexer.Progress
	_     [64]byte
}

const (
	// batchFrames is the maximum number of frames that the lane applies from one ring before it releases their
	// space and moves to the next ring.
	batchFrames = 32
	// spinRounds is the number of polls before an idle lane parks, which takes some microseconds. The lane
	// does not yield between polls, because that costs a locked thread two system calls. It spins only if its
	// last idle period was shorter than worthSpinning, which is about the cost of parking and waking for both
	// threads. It never spins with GOMAXPROCS 1, because no writer could run meanwhile.
	spinRounds    = 500
	worthSpinning = 20 * time.Microsecond
	// idleReleaseDelay is the time without frames after which a lane releases its spare pages (see busyPages).
	idleReleaseDelay = time.Second
)

func newThread(l *Lane, cpu int, memoryLimited bool) *thread {
	t := &thread{lane: l, memoryLimited: memoryLimited, wake: make(chan struct{}, 1), done: make(chan struct{})}
	t.cpu.Store(int32(cpu))
	t.rings.Store(new([]*ring))
	return t
}

// run is the lane's main loop. It locks its OS thread only if it is pinned to a CPU, because waking a locked
// goroutine involves two threads. It never unlocks, so a pinned thread exits with the goroutine and is not
// reused.
func (t *thread) run(ready chan<- error) {
	defer close(t.done)
	if cpu := int(t.cpu.Load()); cpu >= 0 {
		runtime.LockOSThread()
		if err := t.pin(cpu); err != nil {
			ready <- err
			return
		}
	}
	t.started = time.Now()
	ready <- nil
	timer := time.NewTimer(idleReleaseDelay)
	defer timer.Stop()
	maxSpins := spinRounds
	if runtime.GOMAXPROCS(0) == 1 {
		maxSpins = 1
	}
	spins, spinLimit := 0, maxSpins
	hadFrames, lastFrameAt := false, time.Time{} // frames were applied since the last park; when frames last stopped
	for {
		stopping := t.stop.Load() // read first, so that work which preceded the stop is seen
		switch {
		case t.hasWork():
			if spins > 0 {
				spins, spinLimit = 0, 1
				if t.leaveIdle() < worthSpinning {
					spinLimit = maxSpins
				}
			}
			applied := t.batch()
			hadFrames = hadFrames || applied
			if t.hasRequests.Load() {
				t.serve()
			}
			if !applied { // do not spin: the request's caller is waiting for this processor
				spinLimit = 1
			}
		case stopping:
			return
		case spins < spinLimit:
			if spins == 0 {
				t.idleAt = time.Now()
			}
			spins++
		default:
			// Before parking, free the retired memory that readers have released.
			for i := 0; i < 64 && t.lane.limbo.objects > 0; i++ {
				t.lane.reclaim(reclaimBudget)
			}
			if hadFrames {
				hadFrames, lastFrameAt = false, t.idleAt
			}
			t.lane.arena.busy = !t.memoryLimited && time.Since(lastFrameAt) < idleReleaseDelay
			t.lane.arena.shrink(1 << 10)
			t.park(timer)
		}
	}
}

// leaveIdle ends the current idle period and returns its length.
func (t *thread) leaveIdle() time.Duration {
	d := time.Since(t.idleAt)
	t.idle, t.idleAt = t.idle+d, time.Time{}
	return d
}

// busy returns the total time for which the lane has had work. It never decreases.
func (t *thread) busy() time.Duration {
	now := time.Now()
	if !t.idleAt.IsZero() {
		now = t.idleAt
	}
	return now.Sub(t.started) - t.idle
}

// batch applies up to batchFrames frames from each ring, and reports whether there were any.
func (t *thread) batch() (worked bool) {
	var space [batchFrames]indexer.Frame
	for _, r := range *t.rings.Load() {
		frames := space[:0]
		for len(frames) < batchFrames {
			f := r.take()
			if f == nil {
				break
			}
			frames = append(frames, f)
		}
		t.lane.prefetch(frames)
		for _, f := range frames {
			t.lane.Apply(f)
		}
		if len(frames) > 0 {
			worked = true
			t.steps.Add(1)
		}
		if took := r.publish(); took > 0 {
			t.took.add(took)
		}
	}
	return worked
}

// park blocks until a wake-up or a timeout. It sets parked before it checks for work, and producers add work
// before they check parked, so no wake-up is lost.
func (t *thread) park(timer *time.Timer) {
	t.parked.Store(true)
	if t.pending() {
		t.parked.Store(false)
		return
	}
	timer.Reset(parkTime(t.lane))
	select {
	case <-t.wake:
	case <-timer.C:
	}
	t.steps.Add(1)
	t.parked.Store(false)
}

// parkTime returns the timeout for park. It is short while retired memory is waiting to be reclaimed.
func parkTime(l *Lane) time.Duration {
	if l.limbo.objects > 0 {
		return time.Millisecond
	}
	return idleReleaseDelay
}

func (t *thread) pending() bool { return t.stop.Load() || t.hasWork() }

func (t *thread) hasWork() bool {
	if t.hasRequests.Load() {
		return true
	}
	for _, r := range *t.rings.Load() {
		if r.next != r.head.Load() {
			return true
		}
	}
	return false
}

// wakeIfParked wakes the lane if it is parked. It never blocks.
func (t *thread) wakeIfParked() {
	if t.parked.Load() {
		select {
		case t.wake <- struct{}{}:
		default:
		}
	}
}

// request queues f to run on the lane's goroutine between two frames. It does not wait.
func (t *thread) request(f func(*Lane)) {
	t.mu.Lock()
	t.mu.requests = append(t.mu.requests, f)
	t.mu.Unlock()
	t.hasRequests.Store(true)
	t.wakeIfParked()
}

func (t *thread) serve() {
	t.hasRequests.Store(false)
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

// removeRings queues a request to remove the rings that are closed and empty.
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
