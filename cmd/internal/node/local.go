package node

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"sync/atomic"
)

// Local is an http.RoundTripper that calls the API of a node in this process on the caller's goroutine. It saves
// the system calls and wake-ups of a loopback connection, which cost more than a query. It buffers each response,
// and cannot interrupt a handler that ignores its context.
type Local struct {
	handler atomic.Pointer[http.Handler]
}

// Attach is the node's router.Config.OnHandler.
func (l *Local) Attach(h http.Handler) { l.handler.Store(&h) }

// RoundTrip implements http.RoundTripper.
func (l *Local) RoundTrip(r *http.Request) (*http.Response, error) {
	h := l.handler.Load()
	if h == nil {
		return nil, errors.New("the node is starting")
	}
	w, served := localResponse{header: http.Header{}, status: http.StatusOK}, *r
	served.RemoteAddr = "local"
	(*h).ServeHTTP(&w, &served)
	return &http.Response{StatusCode: w.status, Header: w.header, Body: io.NopCloser(&w.Buffer), ContentLength: int64(w.Len()), Request: r}, nil
}

type localResponse struct {
	bytes.Buffer
	header http.Header
	status int
}

func (w *localResponse) Header() http.Header    { return w.header }
func (w *localResponse) WriteHeader(status int) { w.status = status }
