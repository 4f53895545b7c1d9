package node

import (
	"net/http"
	"sync/atomic"
)

// Local is the API of a node in this process, for client.Options.Handler.
type Local struct {
	handler atomic.Pointer[http.Handler]
}

// Attach is the node's server.Config.OnHandler.
func (l *Local) Attach(h http.Handler) { l.handler.Store(&h) }

// ServeHTTP implements http.Handler.
func (l *Local) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if h := l.handler.Load(); h != nil {
		(*h).ServeHTTP(w, r)
	} else {
		http.Error(w, "the node is starting", http.StatusServiceUnavailable)
	}
}
