package client

import (
	"math"
	"net/http"
	"sync"
	"time"
)

const (
	// catalogLag is how far a node's catalog can be behind before it marks its responses stale (docs/guarantees.md).
	catalogLag = 5 * time.Second
	// unknownIndex stands for a change whose api.CatalogHeader a gateway has removed. No other node can confirm it.
	unknownIndex = math.MaxUint64
)

// ownWrites records a client's recent changes of the workers, so that its queries see them at any node.
type ownWrites struct {
	mu    sync.Mutex
	index uint64 // the highest api.CatalogHeader
	at    time.Time
	// unconfirmedAt is the time of the latest change without that header.
	unconfirmedAt time.Time
}

// observe takes every response of a given address.
func (w *ownWrites) observe(path string, res response) {
	if path != "/register" && path != "/unregister" {
		return
	}
	if res.status/100 != 2 && res.status != http.StatusConflict { // a repeated registration is a conflict
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	index := catalogIndex(res.header)
	if index == 0 {
		w.unconfirmedAt = time.Now()
		return
	}
	if index > w.index || time.Since(w.at) >= catalogLag {
		w.index = index
		w.at = time.Now()
	}
}

// needed returns the catalog index that a response must have.
func (w *ownWrites) needed() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case time.Since(w.unconfirmedAt) < catalogLag:
		return unknownIndex
	case time.Since(w.at) < catalogLag:
		return w.index
	}
	return 0
}
