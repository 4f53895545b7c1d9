package proxy

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strconv"
	"strings"
	"sync"

	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/budget"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scan"
)

var (
	errNoResponse = errors.New("no engine has a response for the client")
	errEvicted    = errors.New("the request body is no longer held")
)

var (
	errEngineFailed = request.NewError(http.StatusBadGateway, "engine_failed",
		"the engine failed before it completed the response; send the request again")
	errEngineSilent = request.NewError(http.StatusGatewayTimeout, "engine_timeout",
		"the engine stopped responding and may have received the request; it was not retried")
	errUnreachable = request.NewError(http.StatusServiceUnavailable, "engines_unreachable",
		"no engine accepted the request; retry later, and check the proxy's log")
)

// delivery is a routed request on its way to an engine. It is the transport of the request's ReverseProxy, which thus
// sees one response however many engines are tried.
type delivery struct {
	*Proxy
	call  *routing.Call
	route *routing.Route
	body  *budget.Body

	outgoing *http.Request  // what the requests of all attempts have in common
	current  *exchange      // the last attempt; nil before the first
	refusal  *request.Error // what the client gets in place of a response; nil = none
}

// run forwards the request. If it returns an error, it has sent no response.
func (d *delivery) run(w http.ResponseWriter, r *http.Request) *request.Error {
	defer d.finish() // ReverseProxy panics to abort a broken response
	(&httputil.ReverseProxy{
		Transport:    d,
		BufferPool:   &buffers,
		ErrorLog:     slog.NewLogLogger(d.log.Handler(), slog.LevelDebug),
		Rewrite:      rewrite,
		ErrorHandler: func(_ http.ResponseWriter, _ *http.Request, err error) { d.noteFailure(err) },
	}).ServeHTTP(w, r)
	return d.refusal
}

// noteFailure records why ReverseProxy has sent no response.
func (d *delivery) noteFailure(err error) {
	switch {
	case d.refusal != nil:
	case d.current == nil:
		d.refusal = request.NewError(http.StatusBadRequest, "malformed_request", "cannot forward the request: %.200q", err)
	default: // the engine's upgrade was invalid
		d.current.err = err
		d.refusal = errEngineFailed
	}
}

func (d *delivery) finish() {
	if d.current == nil {
		return
	}
	d.current.end()
	if d.refusal == nil {
		d.current.attempt.Delivered()
	}
}

// RoundTrip implements http.RoundTripper.
func (d *delivery) RoundTrip(outgoing *http.Request) (*http.Response, error) {
	d.outgoing = outgoing
	d.refusal = d.open()
	if d.refusal != nil {
		return nil, errNoResponse
	}
	x := d.current
	if x.streams() && !d.call.Added() {
		x.response.Body = newEventStream(d)
	} else {
		d.body.Release()
	}
	return x.response, nil
}

// open makes attempts until the current exchange has the response for the client, or returns why there is none.
func (d *delivery) open() *request.Error {
	ctx := d.outgoing.Context()
	for {
		if _, held := d.body.Bytes(); !held {
			return budget.ErrOverloaded
		}
		attempt, refusal := d.call.Next(ctx, d.route)
		if refusal != nil {
			return refusal
		}
		d.current = d.send(attempt)
		if !d.abandon() {
			return d.current.failure()
		}
	}
}

// abandon ends the current exchange if another engine should be tried, and reports whether it has. That is so if no
// connection was made, or if the engine has refused the request or has died. The client must have had no output.
func (d *delivery) abandon() bool {
	x := d.current
	ctx := d.outgoing.Context()
	retries := false
	switch {
	case ctx.Err() != nil || errors.Is(x.err, errEvicted) || errors.Is(x.err, errSilent):
	case x.broken() && !x.connected.Load():
		x.end()
		return d.route.HasNext()
	case x.refused():
		retries = d.route.HasNext() && d.holdsBody()
	case x.broken() || x.attempt.ReportsFailure():
		retries = !d.call.Added() && d.holdsBody() && x.attempt.MayResend(ctx)
	}
	if retries {
		x.end()
	}
	return retries
}

// holdsBody reports whether the body is left for another attempt, and protects it from eviction if so.
func (d *delivery) holdsBody() bool {
	_, held := d.body.Bytes()
	return held
}

// send makes one attempt. It returns once the response shows whether the engine serves the request, as far as that
// can be seen without delaying the client.
func (d *delivery) send(attempt *routing.Attempt) *exchange {
	x, ctx := d.newExchange(d.outgoing.Context(), d.route, attempt)
	x.upload, x.err = newUpload(d.body)
	if x.err != nil {
		return x
	}
	res, err := d.core.Transport().RoundTrip(d.requestFor(ctx, attempt, x.upload))
	if err != nil {
		x.fail(err)
		return x
	}
	x.response = res
	maps.Copy(res.Header, d.call.Responded(attempt, res.StatusCode))
	redirectToProxy(res.Header, attempt.URL())
	if res.StatusCode == http.StatusSwitchingProtocols {
		x.watchdog.waiting(false)                          // a WebSocket may be silent for any time
		if conn, ok := res.Body.(io.ReadWriteCloser); ok { // otherwise ReverseProxy fails the request
			res.Body = tunnel{conn, attempt}
		}
		return x
	}
	if d.call.ListsModels() && res.StatusCode == http.StatusOK {
		replaceBody(res, d.front.ModelList())
	}
	x.source = res.Body
	res.Body = x
	switch {
	case res.StatusCode != http.StatusOK:
	case res.ContentLength >= 0:
		x.holdWhole()
	case d.route.HasNext():
		x.holdOpening()
	}
	return x
}

// refused reports whether the engine has not admitted the request. SGLang refuses a stream with status 200 and an
// error as the first event.
func (x *exchange) refused() bool {
	if x.response == nil {
		return false
	}
	return scan.Refusal(x.response.StatusCode) || x.isEventStream() && x.attempt.Opening() == scan.Refused
}

// failure returns the error that the client gets in place of the exchange's response, or nil.
func (x *exchange) failure() *request.Error {
	hasEvents := x.streams() && !x.undecided()
	if !x.broken() || hasEvents {
		return nil
	}
	return x.clientError()
}

// clientError describes a broken exchange to the client.
func (x *exchange) clientError() *request.Error {
	switch {
	case errors.Is(x.err, errEvicted):
		return budget.ErrOverloaded
	case x.client.Err() != nil:
		return request.ErrCanceled
	case errors.Is(x.err, errSilent):
		return errEngineSilent
	case x.connected.Load():
		return errEngineFailed
	}
	return errUnreachable
}

func replaceBody(res *http.Response, body []byte) {
	_ = res.Body.Close() // only its headers are used
	res.Body = io.NopCloser(bytes.NewReader(body))
	res.ContentLength = int64(len(body))
	res.Header.Set("Content-Length", strconv.Itoa(len(body)))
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

// rewrite makes the changes to a request that are the same for every engine.
func rewrite(pr *httputil.ProxyRequest) {
	header := pr.Out.Header
	header["X-Forwarded-For"] = pr.In.Header["X-Forwarded-For"]
	pr.SetXForwarded()
	header.Del("Accept-Encoding") // Attempt.Observe needs an uncompressed response
	header.Del("Expect")
	if !isWebSocket(pr.In) {
		header.Del("Connection")
		header.Del("Upgrade")
	}
}

// requestFor returns the request to the engine of an attempt.
func (d *delivery) requestFor(ctx context.Context, attempt *routing.Attempt, body *upload) *http.Request {
	out := d.outgoing.WithContext(ctx)
	out.URL = new(*out.URL)
	out.Header = maps.Clone(out.Header)
	(&httputil.ProxyRequest{Out: out}).SetURL(attempt.URL())
	for _, name := range d.call.HeadersToRemove() {
		out.Header.Del(name)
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
		return out
	}
	out.Body = body
	// GetBody lets net/http replace a dead idle connection to which it wrote nothing. With an
	// idempotency key, net/http would also resend a request that it has written.
	if out.Header["Idempotency-Key"] == nil && out.Header["X-Idempotency-Key"] == nil {
		out.GetBody = func() (io.ReadCloser, error) { return newUpload(body.body) }
	}
	return out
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
