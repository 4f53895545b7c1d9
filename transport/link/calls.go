package link

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

const (
	// defaultCall ends a call without a deadline, maxServed one that asks for more.
	defaultCall = 30 * time.Second
	maxServed   = time.Hour
)

// A CallHandler answers calls of one method. It runs in a goroutine of its own; ctx
// ends with the time of the caller, or when that gives up. req is its own.
type CallHandler func(ctx context.Context, peer string, req []byte) ([]byte, error)

// A QuickHandler answers calls of a method at once, on the goroutine that receives all
// messages of the hub: waking another one costs more than a short answer. So it must not
// wait. Where it would have to, it returns false, and the CallHandler is called. A call may
// come to it twice.
type QuickHandler func(peer string, req []byte) (res []byte, ok bool)

// CallError is the failure of a call at the other side. It unwraps to the sentinel
// of its code; see Config.Errors.
type CallError struct {
	Peer, Method string
	Code         string // empty when the error has none
	Message      string
	sentinel     error
}

func (e *CallError) Error() string {
	return fmt.Sprintf("call %s of %s: %s", e.Method, e.Peer, e.Message)
}

// Unwrap returns the sentinel, or nil.
func (e *CallError) Unwrap() error { return e.sentinel }

// calls are those that a hub makes, and those that it serves.
type calls struct {
	h      *Hub
	ctx    context.Context // of what is served
	cancel context.CancelFunc
	codes  []string // in the order in which errors are compared with them
	errors map[string]error

	made, served, late, busy atomic.Uint64

	mu struct {
		sync.Mutex
		wait    sync.WaitGroup // what is served
		methods map[string]CallHandler
		quick   map[string]QuickHandler
		last    uint64 // id
		pending map[uint64]*pendingCall
		serving map[servedCall]context.CancelFunc
		ended   bool
	}
}

type pendingCall struct {
	peer, method string
	done         func(res []byte, err error)
}

// end tells the outcome, with what a failure was about.
func (p *pendingCall) end(res []byte, err error) {
	var remote *CallError
	if err != nil && !errors.As(err, &remote) {
		err = fmt.Errorf("call %s of %s: %w", p.method, p.peer, err)
	}
	p.done(res, err)
}

type servedCall struct {
	peer     string
	boot, id uint64
}

func newCalls(h *Hub) *calls {
	c := &calls{h: h, errors: map[string]error{}}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.mu.methods, c.mu.quick = map[string]CallHandler{}, map[string]QuickHandler{}
	c.mu.pending = map[uint64]*pendingCall{}
	c.mu.serving = map[servedCall]context.CancelFunc{}
	for _, set := range []map[string]error{builtinCodes, h.cfg.Errors} {
		for code, err := range set {
			c.errors[code] = err
			c.codes = append(c.codes, code)
		}
	}
	// Own errors first: one may wrap a built-in one.
	slices.SortFunc(c.codes, func(a, b string) int {
		if builtin := func(s string) bool { return builtinCodes[s] != nil }; builtin(a) != builtin(b) {
			if builtin(a) {
				return 1
			}
			return -1
		}
		return strings.Compare(a, b)
	})
	return c
}

// Handle says who answers calls of a method. It replaces an earlier one.
func (h *Hub) Handle(method string, fn CallHandler) {
	h.calls.mu.Lock()
	defer h.calls.mu.Unlock()
	h.calls.mu.methods[method] = fn
}

// HandleQuickly says who is tried first for calls of a method that Handle knows as well.
func (h *Hub) HandleQuickly(method string, fn QuickHandler) {
	h.calls.mu.Lock()
	defer h.calls.mu.Unlock()
	h.calls.mu.quick[method] = fn
}

// Call asks a peer and waits for its answer, until ctx ends or for 30 s. It is
// carried out at most once. A call that the network loses ends with the deadline, and
// one for which there is no connection at once, with ErrDown. It must not be called
// from the Handler of the hub.
func (h *Hub) Call(ctx context.Context, peer, method string, req []byte) (res []byte, err error) {
	left := defaultCall
	if deadline, ok := ctx.Deadline(); ok {
		left = time.Until(deadline)
	} else {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, defaultCall)
		defer cancel()
	}
	if err := ctx.Err(); err != nil {
		return nil, fmt.Errorf("call %s of %s: %w", method, peer, err)
	}
	done := make(chan struct{})
	cancel := h.Ask(peer, method, left, req, func(r []byte, e error) {
		res, err = r, e
		close(done)
	})
	select {
	case <-done:
	case <-ctx.Done():
		cancel(ctx.Err())
		<-done
	}
	return res, err
}

// Ask is Call for those who wait for several things, or not at all. done gets the outcome,
// once: on the goroutine that receives the messages of the hub, so it must not wait, or on
// that of the caller. The call does not end by itself when left is over, that is only for
// the peer to know: cancel ends it, with that error, if it has not ended yet. The caller
// may reuse req once Ask returns.
func (h *Hub) Ask(peer, method string, left time.Duration, req []byte, done func(res []byte, err error)) (cancel func(error)) {
	return h.ask(peer, method, left, req, done, false)
}

// AskBatched is Ask, but the request may wait for FlushCalls, which the caller must call.
func (h *Hub) AskBatched(peer, method string, left time.Duration, req []byte, done func(res []byte, err error)) (cancel func(error)) {
	return h.ask(peer, method, left, req, done, true)
}

// FlushCalls sends the requests of AskBatched, with one write per peer.
func (h *Hub) FlushCalls() {
	if mesh := h.batchingMesh(); mesh != nil {
		mesh.Flush()
	}
}

// batchingMesh returns nil unless the hub listens on a mesh that batches.
func (h *Hub) batchingMesh() transport.BatchingMesh {
	h.mu.Lock()
	defer h.mu.Unlock()
	mesh, _ := h.mu.mesh.(transport.BatchingMesh)
	return mesh
}

// send transmits a request or response. Only a direct path batches.
func (c *calls) send(p *peer, head, body []byte, batched bool) bool {
	if batched && p.route.via.Load() == nil && !c.h.drops(kind(head[3])) {
		if mesh := c.h.batchingMesh(); mesh != nil {
			ok := mesh.Queue(p.name, head, body)
			if ok {
				p.callBytes.Add(uint64(len(head) + len(body)))
			}
			return ok
		}
	}
	return p.tx(head, body)
}

func (h *Hub) ask(peer, method string, left time.Duration, req []byte, done func(res []byte, err error), batched bool) (cancel func(error)) {
	c, call := h.calls, &pendingCall{peer, method, done}
	p := (*h.peers.Load())[peer]
	switch {
	case p == nil:
		call.end(nil, ErrPeer)
	case len(req) > h.cfg.MaxPayload:
		call.end(nil, ErrTooLarge)
	case left <= 0:
		call.end(nil, context.DeadlineExceeded)
	default:
		return c.ask(p, call, left, req, batched)
	}
	return func(error) {}
}

func (c *calls) ask(p *peer, call *pendingCall, left time.Duration, req []byte, batched bool) (cancel func(error)) {
	c.mu.Lock()
	if c.mu.ended {
		c.mu.Unlock()
		call.end(nil, ErrClosed)
		return func(error) {}
	}
	c.mu.last++
	id := c.mu.last
	c.mu.pending[id] = call
	c.mu.Unlock()
	c.made.Add(1)
	head := request{boot: c.h.cfg.Boot, id: id, timeout: left, method: call.method}.append(make([]byte, 0, 64), c.h.tag)
	if !c.send(p, head, req, batched) && c.take(id) != nil {
		call.end(nil, ErrDown)
	}
	return func(err error) {
		if c.take(id) != nil {
			p.tx(appendU64(appendHeader(nil, kindCancel, c.h.tag), c.h.cfg.Boot, id))
			call.end(nil, err)
		}
	}
}

// take returns a call that has not ended, for the caller to end it, or nil.
func (c *calls) take(id uint64) *pendingCall {
	c.mu.Lock()
	defer c.mu.Unlock()
	call := c.mu.pending[id]
	delete(c.mu.pending, id)
	return call
}

// onResponse ends a call; the answer to one that has ended is dropped.
func (c *calls) onResponse(p *peer, body []byte) error {
	m, err := parseResponse(body)
	if err != nil {
		return err
	}
	c.mu.Lock()
	call := c.mu.pending[m.id]
	if m.boot != c.h.cfg.Boot || call == nil || call.peer != p.name {
		c.mu.Unlock()
		c.late.Add(1)
		return nil
	}
	delete(c.mu.pending, m.id)
	c.mu.Unlock()
	if m.failed {
		call.end(nil, &CallError{p.name, call.method, m.code, string(m.body), c.errors[m.code]})
	} else {
		call.end(slices.Clone(m.body), nil)
	}
	return nil
}

// failAll ends the calls of a peer, or all of them if it is empty.
func (c *calls) failAll(peer string, err error) {
	c.mu.Lock()
	var failed []*pendingCall
	for id, call := range c.mu.pending {
		if peer == "" || call.peer == peer {
			delete(c.mu.pending, id)
			failed = append(failed, call)
		}
	}
	c.mu.Unlock()
	for _, call := range failed {
		call.end(nil, err)
	}
}

// onRequest starts a call of a peer, as long as that has not too many. The mesh flushes
// quick responses to requests that came directly.
func (c *calls) onRequest(p *peer, body []byte, direct bool) error {
	m, err := parseRequest(body)
	if err != nil {
		return err
	}
	c.mu.Lock()
	quick := c.mu.quick[m.method]
	if c.mu.ended {
		quick = nil
	}
	c.mu.Unlock()
	if quick != nil {
		if res, ok := quick(p.name, m.body); ok {
			c.served.Add(1)
			c.answer(p, m, res, nil, direct)
			return nil
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	key := servedCall{p.name, m.boot, m.id}
	if _, twice := c.mu.serving[key]; twice || c.mu.ended {
		return nil
	}
	fn := c.mu.methods[m.method]
	switch {
	case fn == nil:
		c.answer(p, m, nil, fmt.Errorf("%w %q", ErrMethod, m.method), false)
		return nil
	case p.serving.Load() >= int64(c.h.cfg.CallsPerPeer):
		c.busy.Add(1)
		c.answer(p, m, nil, ErrBusy, false)
		return nil
	}
	p.serving.Add(1)
	c.served.Add(1)
	ctx, cancel := context.WithTimeout(c.ctx, min(max(m.timeout, 0), maxServed))
	c.mu.serving[key] = cancel
	m.body = slices.Clone(m.body)
	c.mu.wait.Go(func() {
		defer func() {
			cancel()
			p.serving.Add(-1)
			c.mu.Lock()
			delete(c.mu.serving, key)
			c.mu.Unlock()
		}()
		res, err := fn(ctx, p.name, m.body)
		c.answer(p, m, res, err, false)
	})
	return nil
}

// answer sends the outcome of a call.
func (c *calls) answer(p *peer, m request, body []byte, err error, batched bool) {
	if err == nil && len(body) > c.h.cfg.MaxPayload {
		err = fmt.Errorf("answer: %w: %d bytes", ErrTooLarge, len(body))
	}
	r := response{boot: m.boot, id: m.id, failed: err != nil}
	if err != nil {
		r.code = c.codeOf(err)
		body = []byte(err.Error())
		body = body[:min(len(body), 64<<10)]
	}
	c.send(p, r.append(make([]byte, 0, 64), c.h.tag), body, batched)
}

func (c *calls) codeOf(err error) string {
	for _, code := range c.codes {
		if errors.Is(err, c.errors[code]) {
			return code
		}
	}
	return ""
}

func (c *calls) onCancel(p *peer, body []byte) error {
	r := reader{b: body}
	key := servedCall{p.name, r.u64(), r.u64()}
	if err := r.done(true); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if cancel := c.mu.serving[key]; cancel != nil {
		cancel()
	}
	return nil
}

// end fails what is pending and waits for what is served.
func (c *calls) end() {
	c.mu.Lock()
	c.mu.ended = true
	c.mu.Unlock()
	c.failAll("", ErrClosed)
	c.cancel()
	c.mu.wait.Wait()
}
