package proxy

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptrace"
	"net/http/httputil"
	"sync"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/cmd/internal/routing"
)

var (
	errRefused = errors.New("the engine refused the request")
	errEvicted = errors.New("the request body is no longer held")
)

// deliver forwards the request. It tries another engine only if no connection was made or the
// engine refused the request, because one that admitted it may already be generating.
func (p *Proxy) deliver(w http.ResponseWriter, r *http.Request, route *routing.Route, body *routing.Body) {
	for {
		connected, err := p.forward(w, r, route, body)
		var failure *routing.Error
		switch {
		case err == nil || r.Context().Err() != nil:
			return
		case errors.Is(err, errRefused):
			continue
		case errors.Is(err, errEvicted):
			failure = routing.ErrOverloaded
		case errors.Is(err, errSilent):
			failure = routing.Errorf(http.StatusGatewayTimeout, "engine_timeout", "the engine stopped responding and may have received the request; it was not retried")
		case connected:
			failure = routing.Errorf(http.StatusBadGateway, "engine_failed", "the engine failed before responding and may have received the request; it was not retried")
		case route.HasNext():
			continue
		default:
			failure = routing.Errorf(http.StatusServiceUnavailable, "engines_unreachable", "no engine accepted the request; retry later, and check the proxy's log")
		}
		failure.Write(w)
		return
	}
}

// forward makes one attempt. If it returns an error, it has sent no response.
func (p *Proxy) forward(w http.ResponseWriter, r *http.Request, route *routing.Route, body *routing.Body) (connected bool, failure error) {
	upload, err := newUpload(body)
	if err != nil {
		return false, err
	}
	defer upload.Close()
	attempt := route.Next()
	ctx, cancel := context.WithCancelCause(r.Context())
	defer cancel(nil)
	response := &response{attempt: attempt, watchdog: p.watch(route, attempt, cancel)}
	defer response.watchdog.stop()
	var hasConn atomic.Bool
	defer func() { // ReverseProxy panics to abort a broken stream
		switch {
		case r.Context().Err() != nil || errors.Is(failure, errEvicted):
			attempt.End(routing.Canceled, nil)
		case failure != nil && !hasConn.Load():
			attempt.End(routing.Unreachable, failure)
		case failure != nil || response.err != nil:
			attempt.End(routing.Broken, errors.Join(failure, response.err))
		default: // writing to the client failed
			attempt.End(routing.Canceled, nil)
		}
	}()
	trace := &httptrace.ClientTrace{
		GetConn: func(string) { hasConn.Store(false) },
		GotConn: func(httptrace.GotConnInfo) { hasConn.Store(true) },
	}
	(&httputil.ReverseProxy{
		Transport:  p.core.Transport(),
		BufferPool: &buffers,
		ErrorLog:   slog.NewLogLogger(p.log.Handler(), slog.LevelDebug),
		Rewrite:    func(pr *httputil.ProxyRequest) { rewrite(pr, attempt, upload) },
		ModifyResponse: func(res *http.Response) error {
			maps.Copy(res.Header, attempt.Responded(res.StatusCode))
			if routing.Refusal(res.StatusCode) && route.HasNext() {
				if _, held := body.Bytes(); held {
					return errRefused
				}
			}
			body.Release()
			response.ReadCloser, res.Body = res.Body, response
			return nil
		},
		ErrorHandler: func(_ http.ResponseWriter, _ *http.Request, err error) {
			if failure = err; errors.Is(context.Cause(ctx), errSilent) {
				failure = errSilent
			}
		},
	}).ServeHTTP(w, r.WithContext(httptrace.WithClientTrace(ctx, trace)))
	return hasConn.Load(), failure
}

func rewrite(pr *httputil.ProxyRequest, attempt *routing.Attempt, body *upload) {
	pr.SetURL(attempt.URL())
	pr.Out.Header["X-Forwarded-For"] = pr.In.Header["X-Forwarded-For"]
	pr.SetXForwarded()
	out := pr.Out
	// Attempt.Observe needs an uncompressed response.
	for _, name := range []string{routing.RankHeader, "Accept-Encoding", "Expect", "Connection", "Upgrade"} {
		out.Header.Del(name)
	}
	if rank := attempt.Rank(); rank != "" {
		out.Header.Set(routing.RankHeader, rank)
	}
	out.Body, out.ContentLength, out.TransferEncoding = http.NoBody, int64(len(body.unread)), nil
	if out.ContentLength == 0 {
		return
	}
	out.Body = body
	// GetBody lets net/http replace a dead idle connection to which it wrote nothing. With an
	// idempotency key, net/http would also resend a request that it has written.
	if out.Header["Idempotency-Key"] == nil && out.Header["X-Idempotency-Key"] == nil {
		out.GetBody = func() (io.ReadCloser, error) { return newUpload(body.body) }
	}
}

// upload reads a request body. It drops the bytes once they are sent, because net/http keeps
// the request for as long as the response streams.
type upload struct {
	body   *routing.Body
	mu     sync.Mutex // net/http may close it while reading
	unread []byte
}

func newUpload(body *routing.Body) (*upload, error) {
	data, held := body.Bytes()
	if !held {
		return nil, errEvicted
	}
	return &upload{body: body, unread: data}, nil
}

func (u *upload) Read(p []byte) (int, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if len(u.unread) == 0 {
		return 0, io.EOF
	}
	n := copy(p, u.unread)
	if u.unread = u.unread[n:]; len(u.unread) == 0 {
		u.unread = nil
		u.body.Sent()
	}
	return n, nil
}

func (u *upload) Close() error {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.unread = nil
	return nil
}

// response shows an engine's response to the attempt on its way to the client.
type response struct {
	io.ReadCloser
	attempt  *routing.Attempt
	watchdog *watchdog
	err      error // of the last read
}

func (r *response) Read(p []byte) (n int, err error) {
	r.watchdog.waiting(true)
	n, r.err = r.ReadCloser.Read(p)
	r.watchdog.waiting(false)
	r.attempt.Observe(p[:n])
	if errors.Is(r.err, io.EOF) { // before the client can send its next request
		r.attempt.End(routing.Completed, nil)
	}
	return n, r.err
}
