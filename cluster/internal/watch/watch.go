// Package watch lets goroutines wait for the next change of some shared state. A waiter takes a channel from
// Next, reads the state, and then blocks on the channel. The writer changes the state and calls Notify.
package watch

import "sync"

// Watch broadcasts change notifications. It is safe for concurrent use, and its zero value is ready to use.
type Watch struct {
	mu struct {
		sync.Mutex
		ch chan struct{} // closed by the next Notify; nil = Next has not been called since the last one
	}
}

// Next returns a channel that the next Notify closes. Call it before reading the watched state, so that no
// change is missed.
func (w *Watch) Next() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.mu.ch == nil {
		w.mu.ch = make(chan struct{})
	}
	return w.mu.ch
}

// Notify wakes all waiters.
func (w *Watch) Notify() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.mu.ch != nil {
		close(w.mu.ch)
		w.mu.ch = nil
	}
}
