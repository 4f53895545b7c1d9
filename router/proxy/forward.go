package proxy

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptrace"
	"net/http/httputil"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/budget"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scan"
)

var (
	errRefused = errors.New("the engine refused the request")
	errEvicted = errors.New("the request body is no longer held")
)

// delivery is a routed request on its way to an engine.
type delivery struct {
	*Proxy
	w     http.ResponseWriter
	r     *http.Request
	call  *routing.Call
	route *routing.Route
	body  *budget.Body
}

// run forwards the request. It tries another engine only if no connection was made or the
// engine refused the request, because one that admitted it may already be generating.
func (d *delivery) run() *request.Error {
	for {
		if _, held := d.body.Bytes(); !held {
			return budget.ErrOverloaded
		}
		attempt, refusal := d.call.Next(d.r.Context(), d.route)
		if refusal != nil {
			return refusal
		}
		connected, err := d.forward(attempt)
		switch {
		case err == nil || d.r.Context().Err() != nil:
			return nil
		case errors.Is(err, errRefused):
		case errors.Is(err, errEvicted):
			return budget.ErrOverloaded
		case errors.Is(err, errSilent):
			return request.NewError(http.StatusGatewayTimeout, "engine_timeout",
				"the engine stopped responding and may have received the request; it was not retried")
		case connected:
			return request.NewError(http.StatusBadGateway, "engine_failed",
				"the engine failed before responding and may have received the request; it was not retried")
		case !d.route.HasNext():
			return request.NewError(http.StatusServiceUnavailable, "engines_unreachable",
				"no engine accepted the request; retry later, and check the proxy's log")
		}
	}
}

// forward makes one attempt, and ends it. If it returns an error, it has sent no response.
func (d *delivery) forward(attempt *routing.Attempt) (connected bool, failure error) {
	upload, err := newUpload(d.body)
	if err != nil {
		attempt.End(routing.Withheld, nil)
		return false, err
	}
	defer upload.Close()
	ctx, cancel := context.WithCancelCause(d.r.Context())
	defer cancel(nil)
	response := &response{attempt: attempt, watchdog: d.watch(d.route, attempt, cancel)}
	defer response.watchdog.stop()
	var hasConn atomic.Bool
	// It is deferred because ReverseProxy panics to abort a broken stream.
	defer func() { d.end(response, hasConn.Load(), failure) }()
	trace := &httptrace.ClientTrace{
		GetConn: func(string) { hasConn.Store(false) },
		GotConn: func(httptrace.GotConnInfo) { hasConn.Store(true) },
	}
	(&httputil.ReverseProxy{
		Transport:      d.core.Transport(),
		BufferPool:     &buffers,
		ErrorLog:       slog.NewLogLogger(d.log.Handler(), slog.LevelDebug),
		Rewrite:        func(pr *httputil.ProxyRequest) { d.rewrite(pr, attempt, upload) },
		ModifyResponse: func(res *http.Response) error { return d.accept(res, response) },
		ErrorHandler: func(_ http.ResponseWriter, _ *http.Request, err error) {
			failure = err
			if errors.Is(context.Cause(ctx), errSilent) {
				failure = errSilent
			}
		},
	}).ServeHTTP(d.w, d.r.WithContext(httptrace.WithClientTrace(ctx, trace)))
	return hasConn.Load(), failure
}

// end ends an attempt. The client has received its response unless there is a failure.
func (d *delivery) end(observed *response, connected bool, failure error) {
	attempt := observed.attempt
	switch {
	case errors.Is(failure, errEvicted):
		attempt.End(routing.Withheld, nil)
	case d.r.Context().Err() != nil:
		attempt.End(routing.Canceled, nil)
	case failure != nil && !connected:
		attempt.End(routing.Unreachable, failure)
	case failure != nil || observed.err != nil:
		attempt.End(routing.Broken, errors.Join(failure, observed.err))
	default: // writing to the client failed, or a WebSocket closed
		attempt.End(routing.Canceled, nil)
	}
	if failure == nil {
		attempt.Delivered()
	}
}

// accept prepares an engine's response for the client, or returns errRefused to try another.
func (d *delivery) accept(res *http.Response, observed *response) error {
	maps.Copy(res.Header, d.call.Responded(observed.attempt, res.StatusCode))
	redirectToProxy(res.Header, observed.attempt.URL())
	if res.StatusCode == http.StatusSwitchingProtocols {
		d.body.Release()
		observed.watchdog.waiting(false)                   // a WebSocket may be silent for any time
		if conn, ok := res.Body.(io.ReadWriteCloser); ok { // otherwise ReverseProxy fails the request
			res.Body = tunnel{conn, observed.attempt}
		}
		return nil
	}
	if d.call.ListsModels() && res.StatusCode == http.StatusOK {
		_ = res.Body.Close() // only its headers are used
		list := d.front.ModelList()
		res.Body = io.NopCloser(bytes.NewReader(list))
		res.ContentLength = int64(len(list))
		res.Header.Set("Content-Length", strconv.Itoa(len(list)))
	}
	observed.ReadCloser = res.Body
	res.Body = observed
	streams := res.StatusCode == http.StatusOK && strings.HasPrefix(res.Header.Get("Content-Type"), "text/event-stream")
	refusesInBody := streams && d.route.HasNext() && observed.refuses()
	refused := scan.Refusal(res.StatusCode) || refusesInBody
	if refused && d.route.HasNext() {
		if _, held := d.body.Bytes(); held {
			return errRefused
		}
	}
	d.body.Release()
	return nil
}

// redirectToProxy removes the engine's address from a redirect, such as the one for a path with a trailing slash.
func redirectToProxy(h http.Header, engine *url.URL) {
	if to, err := url.Parse(h.Get("Location")); err == nil && to.Host == engine.Host {
		h.Set("Location", strings.TrimPrefix(to.RequestURI(), strings.TrimSuffix(engine.EscapedPath(), "/")))
	}
}

// isWebSocket reports whether r asks for the only upgrade that is passed on. Another one, such
// as h2c, would open a tunnel to every route of the engine.
func isWebSocket(r *http.Request) bool {
	return r.Method == http.MethodGet && strings.EqualFold(r.Header.Get("Upgrade"), "websocket")
}

func (d *delivery) rewrite(pr *httputil.ProxyRequest, attempt *routing.Attempt, body *upload) {
	pr.SetURL(attempt.URL())
	pr.Out.Header["X-Forwarded-For"] = pr.In.Header["X-Forwarded-For"]
	pr.SetXForwarded()
	out := pr.Out
	// Attempt.Observe needs an uncompressed response.
	for _, name := range append(d.call.HeadersToRemove(), "Accept-Encoding", "Expect") {
		out.Header.Del(name)
	}
	if !isWebSocket(pr.In) {
		out.Header.Del("Connection")
		out.Header.Del("Upgrade")
	}
	for _, h := range attempt.Headers() {
		if h.Value == "" {
			out.Header.Del(h.Name)
		} else {
			out.Header.Set(h.Name, h.Value)
		}
	}
	out.Body = http.NoBody
	out.ContentLength = int64(len(body.unread))
	out.TransferEncoding = nil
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
	body   *budget.Body
	mu     sync.Mutex // net/http may close it while reading
	unread []byte
}

func newUpload(body *budget.Body) (*upload, error) {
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
	u.unread = u.unread[n:]
	if len(u.unread) == 0 {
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
