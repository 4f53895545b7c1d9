package proxy

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptrace"
	"strings"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/scan"
)

const (
	// maxHold is how long a stream's headers wait for its first event. A refusal comes at once, and a client should
	// not wait for its headers throughout a long prefill.
	maxHold = 2 * time.Second
	// maxHeld bounds the bytes of a response that are held back.
	maxHeld = 64 << 10
	// heldChunk is the size of a read while a response is held back.
	heldChunk = 2 << 10
)

// exchange is one attempt's request and response. As the response's body, it shows every byte to the attempt.
type exchange struct {
	attempt   *routing.Attempt
	client    context.Context // ends when the client leaves
	ctx       context.Context // of the request to the engine; nil after end
	cancel    context.CancelCauseFunc
	watchdog  *watchdog
	upload    *upload // nil if the body was evicted
	connected atomic.Bool

	response *http.Response // nil until the engine has responded
	source   io.ReadCloser  // the engine's body; nil without a response, and for a WebSocket
	err      error          // of the request or of the last read
	held     bytes.Buffer   // observed, but not yet passed on
	pending  chan chunk     // the result of a read that has outlasted maxHold; nil without one
}

type chunk struct {
	data []byte
	err  error
}

// newExchange also returns the context for the exchange's request. Call end when the response is no longer needed.
func (p *Proxy) newExchange(client context.Context, route *routing.Route, attempt *routing.Attempt) (*exchange, context.Context) {
	x := &exchange{attempt: attempt, client: client}
	x.ctx, x.cancel = context.WithCancelCause(client)
	x.watchdog = p.watch(route, attempt, x.cancel)
	return x, httptrace.WithClientTrace(x.ctx, &httptrace.ClientTrace{
		GetConn: func(string) { x.connected.Store(false) },
		GotConn: func(httptrace.GotConnInfo) { x.connected.Store(true) },
	})
}

// end ends the attempt, and closes the connection unless the response is complete. Only the first call counts.
func (x *exchange) end() {
	if x.ctx == nil {
		return
	}
	switch {
	case errors.Is(x.err, errEvicted):
		x.attempt.End(routing.Withheld, nil)
	case x.client.Err() != nil || !x.broken(): // or writing to the client failed, or a WebSocket closed
		x.attempt.End(routing.Canceled, nil)
	case x.connected.Load():
		x.attempt.End(routing.Broken, x.err)
	default:
		x.attempt.End(routing.Unreachable, x.err)
	}
	x.watchdog.stop()
	_ = x.Close() // the response is over
	if x.upload != nil {
		_ = x.upload.Close() // never fails
	}
	x.cancel(nil)
	x.ctx = nil
}

// fail records why the request or a read has failed.
func (x *exchange) fail(err error) {
	x.err = err
	if errors.Is(context.Cause(x.ctx), errSilent) {
		x.err = errSilent
	}
}

// broken reports whether the exchange has failed before the end of its response. A connection that ends before the
// response begins also gives io.EOF.
func (x *exchange) broken() bool { return x.err != nil && (x.response == nil || x.err != io.EOF) }

func (x *exchange) isEventStream() bool {
	res := x.response
	return res != nil && res.StatusCode == http.StatusOK && strings.HasPrefix(res.Header.Get("Content-Type"), "text/event-stream")
}

// streams reports whether the response is an event stream to which the proxy can add events.
func (x *exchange) streams() bool { return x.isEventStream() && x.response.ContentLength < 0 }

// undecided reports whether the response has had neither output nor an error so far.
func (x *exchange) undecided() bool {
	opening := x.attempt.Opening()
	return opening == scan.Pending || opening == scan.Announced
}

// canHoldMore reports whether more of the response may follow, and can be held back.
func (x *exchange) canHoldMore() bool { return x.err == nil && x.held.Len() < maxHeld }

// holdWhole holds back a response of known length, whose body follows its headers at once.
func (x *exchange) holdWhole() {
	size := int(min(x.response.ContentLength+1, maxHeld))
	x.held.Grow(size)
	for x.canHoldMore() {
		x.held.Grow(1)
		free := x.held.AvailableBuffer()
		x.holdNext(free[:cap(free)])
	}
}

// holdOpening holds back a response of unknown length until it has output or an error, for at most maxHold.
func (x *exchange) holdOpening() {
	timeout := time.NewTimer(maxHold)
	defer timeout.Stop()
	for x.undecided() && x.canHoldMore() {
		result := make(chan chunk, 1)
		go func() { result <- x.read(make([]byte, heldChunk)) }() // closing the response ends the read
		select {
		case c := <-result:
			x.hold(c)
		case <-timeout.C:
			x.pending = result
			return
		}
	}
}

// holdNext waits for the next chunk of the response, which it may read into scratch, and holds it back.
func (x *exchange) holdNext(scratch []byte) {
	if x.pending == nil {
		x.hold(x.read(scratch))
		return
	}
	x.hold(<-x.pending)
	x.pending = nil
}

func (x *exchange) hold(c chunk) {
	x.observe(c)
	x.held.Write(c.data)
}

// read waits for the engine. Any goroutine may call it.
func (x *exchange) read(p []byte) chunk {
	x.watchdog.waiting(true)
	defer x.watchdog.waiting(false)
	x.attempt.AwaitsClient(false)
	defer x.attempt.AwaitsClient(true)
	n, err := x.source.Read(p)
	return chunk{p[:n], err}
}

func (x *exchange) observe(c chunk) {
	x.attempt.Observe(c.data)
	switch {
	case c.err == io.EOF:
		x.err = io.EOF
		x.attempt.End(routing.Completed, nil) // before the client can send its next request
	case c.err != nil:
		x.fail(c.err)
	}
}

// Read passes on what is held, and then the rest of the response.
func (x *exchange) Read(p []byte) (int, error) {
	if x.held.Len() == 0 && x.pending != nil {
		x.holdNext(nil)
	}
	if x.held.Len() > 0 {
		return x.held.Read(p)
	}
	if x.err != nil {
		return 0, x.err
	}
	c := x.read(p)
	x.observe(c)
	return len(c.data), x.err
}

// Close closes the engine's body.
func (x *exchange) Close() error {
	if x.source == nil {
		return nil
	}
	return x.source.Close()
}
