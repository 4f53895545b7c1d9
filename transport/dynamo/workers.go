package dynamo

import "sync"

// maxIdleWorkers bounds the goroutines that wait for a request.
const maxIdleWorkers = 64

// workers runs functions concurrently, on goroutines that it reuses. A new one would grow its stack several times in
// each query.
type workers struct {
	sync.WaitGroup

	mu      sync.Mutex
	idle    []chan func() // the last has the warmest stack
	stopped bool
}

func (w *workers) run(fn func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if last := len(w.idle) - 1; last >= 0 {
		w.idle[last] <- fn
		w.idle = w.idle[:last]
		return
	}
	next := make(chan func(), 1)
	next <- fn
	w.Go(func() {
		for fn := range next {
			fn()
			w.rest(next)
		}
	})
}

func (w *workers) rest(next chan func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.stopped || len(w.idle) == maxIdleWorkers {
		close(next)
	} else {
		w.idle = append(w.idle, next)
	}
}

// stop waits for all functions.
func (w *workers) stop() {
	w.mu.Lock()
	for _, next := range w.idle {
		close(next)
	}
	w.idle, w.stopped = nil, true
	w.mu.Unlock()
	w.Wait()
}
