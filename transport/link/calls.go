package link

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// defaultCallTimeout applies to a Call without a deadline. maxServeTimeout caps the timeout of a served RPC.
	defaultCallTimeout = 30 * time.Second
	maxServeTimeout    = time.Hour
)

// A CallHandler serves the RPCs of one method. Each RPC runs in its own goroutine. ctx ends when the caller's
// timeout expires or the caller cancels. The handler may keep req.
type CallHandler func(ctx context.Context, peer string, req []byte) ([]byte, error)

// CallError is an error that the peer returned for an RPC. It unwraps to the sentinel error of its code; see
// Config.Errors.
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

// calls is the state of the RPCs that a hub makes and serves.
type calls struct {
	// Immutable after newCalls.
	h      *Hub
	ctx    context.Context // parent of the contexts of served RPCs
	cancel context.CancelFunc
	codes  []string         // error codes, in the order in which codeOf tries them
	errors map[string]error // sentinel errors by code
	cores  int64            // limits the offloaded requests of one peer

	quick atomic.Pointer[map[string]quickMethod] // replaced under mu

	made, served, late, busy atomic.Uint64 // see Stats

	// mu guards the fields that it contains.
	mu struct {
		sync.Mutex
		wait    sync.WaitGroup // goroutines of served RPCs; end waits without the lock
		methods map[string]CallHandler
		last    uint64                            // the latest RPC ID; IDs start at 1
		pending map[uint64]*pendingCall           // outgoing RPCs without an outcome, by ID
		serving map[servedCall]context.CancelFunc // incoming RPCs whose handler is running
		ended   bool                              // the hub has stopped
	}
}

// pendingCall is an outgoing RPC. The goroutine that removes it from calls.mu.pending must call end.
type pendingCall struct {
	peer, method string
	done         func(res []byte, err error)
}

// end passes the outcome to done. It adds the method and peer to a local error.
func (p *pendingCall) end(res []byte, err error) {
	var remote *CallError
	if err != nil && !errors.As(err, &remote) {
		err = fmt.Errorf("call %s of %s: %w", p.method, p.peer, err)
	}
	p.done(res, err)
}

// servedCall identifies an incoming RPC by the caller's name, boot ID and RPC ID.
type servedCall struct {
	peer     string
	boot, id uint64
}

func newCalls(h *Hub) *calls {
	c := &calls{h: h, errors: map[string]error{}}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.cores = int64(min(runtime.GOMAXPROCS(0), h.cfg.CallsPerPeer/2)) // other methods must not get ErrBusy
	c.quick.Store(&map[string]quickMethod{})
	c.mu.methods = map[string]CallHandler{}
	c.mu.pending = map[uint64]*pendingCall{}
	c.mu.serving = map[servedCall]context.CancelFunc{}
	for _, set := range []map[string]error{builtinCodes, h.cfg.Errors} {
		for code, err := range set {
			c.errors[code] = err
			c.codes = append(c.codes, code)
		}
	}
	// Try the configured errors first, because one may wrap a built-in error.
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

// Handle registers the handler for a method. All components of a node share one table, so two that chose the same
// name would get each other's requests. Handle therefore panics if the method has a handler, as http.ServeMux does.
func (h *Hub) Handle(method string, fn CallHandler) {
	h.calls.mu.Lock()
	defer h.calls.mu.Unlock()
	if _, taken := h.calls.mu.methods[method]; taken {
		panic(fmt.Sprintf("link: the RPC method %q is registered twice", method))
	}
	h.calls.mu.methods[method] = fn
}

// Call sends a request to a peer and waits for the response until ctx ends, or for 30 s if ctx has no deadline.
// The request is never resent. Call fails with ErrLost once the peer confirms that the request or the response
// was lost, and immediately with ErrDown if there is no connection. It must not be called from the hub's Handler.
func (h *Hub) Call(ctx context.Context, peer, method string, req []byte) (res []byte, err error) {
	left := defaultCallTimeout
	if deadline, ok := ctx.Deadline(); ok {
		left = time.Until(deadline)
	} else {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, defaultCallTimeout)
		defer cancel()
	}
	if err := ctx.Err(); err != nil {
		return nil, fmt.Errorf("call %s of %s: %w", method, peer, err)
	}
	done := make(chan struct{})
	id, cancel := h.startCall(peer, method, left, req, func(r []byte, e error) {
		res, err = r, e
		close(done)
	}, false)
	h.calls.await(ctx, peer, id, done, cancel)
	return res, err
}

// Ask is the asynchronous form of Call. done is called exactly once with the outcome. It must not block,
// because it may run on the goroutine that receives the peer's messages. It may also run inside Ask or cancel.
//
// left is the timeout that the peer applies to its handler. Ask neither enforces it locally nor detects a lost
// message: the caller must call cancel, which ends the RPC with the given error unless it has already ended. The
// caller may reuse req once Ask returns.
func (h *Hub) Ask(peer, method string, left time.Duration, req []byte, done func(res []byte, err error)) (cancel func(error)) {
	_, cancel = h.startCall(peer, method, left, req, done, false)
	return cancel
}

// AskBatched is like Ask, but the request may be queued until FlushCalls, which the caller must call.
func (h *Hub) AskBatched(peer, method string, left time.Duration, req []byte, done func(res []byte, err error)) (cancel func(error)) {
	_, cancel = h.startCall(peer, method, left, req, done, true)
	return cancel
}

// FlushCalls sends the requests of AskBatched, with one write per peer.
func (h *Hub) FlushCalls() {
	if mesh := h.currentMesh(); mesh != nil {
		mesh.Flush()
	}
}

// send transmits a request or response. Only a direct path batches.
func (c *calls) send(p *peer, head, body []byte, batched bool) bool {
	if batched && p.route.via.Load() == nil && !c.h.drops(kind(head[3])) {
		if mesh := c.h.currentMesh(); mesh != nil {
			ok := mesh.Queue(p.name, head, body)
			if ok {
				p.callBytes.Add(uint64(len(head) + len(body)))
			}
			return ok
		}
	}
	return p.tx(head, body)
}

func (h *Hub) startCall(peer, method string, left time.Duration, req []byte, done func(res []byte, err error), batched bool) (id uint64, cancel func(error)) {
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
		return c.start(p, call, left, req, batched)
	}
	return 0, func(error) {}
}

// start registers an RPC and sends its request.
func (c *calls) start(p *peer, call *pendingCall, left time.Duration, req []byte, batched bool) (id uint64, cancel func(error)) {
	c.mu.Lock()
	if c.mu.ended {
		c.mu.Unlock()
		call.end(nil, ErrClosed)
		return 0, func(error) {}
	}
	c.mu.last++
	id = c.mu.last
	c.mu.pending[id] = call
	c.mu.Unlock()
	c.made.Add(1)
	head := request{boot: c.h.cfg.Boot, id: id, timeout: left, method: call.method}.append(make([]byte, 0, 64), c.h.tag)
	if !c.send(p, head, req, batched) && c.take(id) != nil {
		call.end(nil, ErrDown)
	}
	return id, func(err error) {
		if c.take(id) != nil {
			p.tx(appendU64(appendHeader(nil, kindCancel, c.h.tag), c.h.cfg.Boot, id))
			call.end(nil, err)
		}
	}
}

// take removes and returns a pending RPC, which the caller must then end. It returns nil if the RPC has ended.
func (c *calls) take(id uint64) *pendingCall {
	c.mu.Lock()
	defer c.mu.Unlock()
	call := c.mu.pending[id]
	delete(c.mu.pending, id)
	return call
}

// onResponse ends an RPC with its response. A response to an RPC that has already ended is dropped.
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

// failAll ends all pending RPCs to peer with err. An empty peer matches all RPCs.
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

// onRequest serves an RPC on the caller's goroutine if its QuickHandler can, and otherwise on a new one. The mesh
// flushes quick responses to direct requests.
func (c *calls) onRequest(p *peer, now clock, body []byte, direct bool) error {
	m, err := parseRequest(body)
	if err != nil {
		return err
	}
	quick := (*c.quick.Load())[m.method]
	offload := quick.offloads && p.inline.shouldOffload(now, c.cores)
	if quick.serve != nil && !offload && c.serveQuickly(p, now, m, quick, direct) {
		return nil
	}
	m.body = slices.Clone(m.body)
	if err := c.spawn(p, m, offload); err != nil {
		c.respond(p, m, nil, err, false)
	}
	return nil
}

// spawn starts the CallHandler of a request, unless that is a duplicate. It fails with ErrBusy if the peer has
// Config.CallsPerPeer RPCs running.
func (c *calls) spawn(p *peer, m request, offloaded bool) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	isNew := p.requests.add(m.boot, m.id)
	fn := c.mu.methods[m.method]
	switch {
	case !isNew || c.mu.ended:
		return nil
	case fn == nil:
		return fmt.Errorf("%w %q", ErrMethod, m.method)
	case p.serving.Load() >= int64(c.h.cfg.CallsPerPeer):
		c.busy.Add(1)
		return ErrBusy
	}
	p.serving.Add(1)
	c.served.Add(1)
	if offloaded {
		p.inline.offloaded.Add(1)
	}
	key := servedCall{p.name, m.boot, m.id}
	ctx, cancel := context.WithTimeout(c.ctx, min(max(m.timeout, 0), maxServeTimeout))
	c.mu.serving[key] = cancel
	c.mu.wait.Go(func() {
		res, err := fn(ctx, p.name, m.body)
		c.respond(p, m, res, err, false)
		cancel()
		p.serving.Add(-1)
		if offloaded {
			p.inline.offloaded.Add(-1)
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.mu.serving, key)
	})
	return nil
}

// respond sends the outcome of a served RPC.
func (c *calls) respond(p *peer, m request, body []byte, err error, batched bool) {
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
	r := decoder{b: body}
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

// end fails all pending RPCs, cancels the served ones and waits for their handlers.
func (c *calls) end() {
	c.mu.Lock()
	c.mu.ended = true
	c.mu.Unlock()
	c.failAll("", ErrClosed)
	c.cancel()
	c.mu.wait.Wait()
}

// methodServing asks whether the peer is serving an RPC of the caller: boot | id -> one byte, 1 = yes.
const methodServing = "link.serving"

// lossCheckEvery is the interval at which Call checks that the peer is still serving its RPC.
const lossCheckEvery = 500 * time.Millisecond

// await blocks until done is closed. It ends the RPC through cancel when ctx ends or the RPC is lost.
//
// On one connection a check follows the request, and its result follows the response. An RPC that is pending
// here and unknown there has therefore lost a message, or the peer has restarted. A change of path can reorder
// the messages and fail an RPC needlessly, which is as safe as a timeout.
func (c *calls) await(ctx context.Context, peer string, id uint64, done <-chan struct{}, cancel func(error)) {
	t := time.NewTicker(lossCheckEvery)
	defer t.Stop()
	endCheck := func(error) {}
	defer func() { endCheck(context.Canceled) }()
	for {
		select {
		case <-done:
			return
		case <-ctx.Done():
			cancel(ctx.Err())
			<-done
			return
		case <-t.C:
		}
		endCheck(context.Canceled)
		endCheck = c.h.Ask(peer, methodServing, lossCheckEvery, appendU64(nil, c.h.cfg.Boot, id), func(res []byte, err error) {
			if err == nil && len(res) == 1 && res[0] == 0 {
				cancel(ErrLost)
			}
		})
	}
}

// serveServing is the QuickHandler of methodServing.
func (c *calls) serveServing(peer string, req []byte) ([]byte, bool) {
	r := decoder{b: req}
	key := servedCall{peer, r.u64(), r.u64()}
	if r.done(true) != nil {
		return nil, false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.serving[key] != nil {
		return []byte{1}, true
	}
	return []byte{0}, true
}

const (
	// reorderWindow is how many later requests may overtake a request before it counts as a duplicate.
	reorderWindow = 1024
	// rememberedBoots is the number of a peer's processes whose requests are remembered.
	rememberedBoots = 8
)

// seenRequests records the requests of a peer's latest processes, the most recently active one last.
type seenRequests []*bootRequests

type bootRequests struct {
	boot  uint64
	floor uint64   // IDs up to this one count as seen
	ids   []uint64 // the seen IDs above floor, sorted
}

// add records a request, and reports whether it is new.
func (s *seenRequests) add(boot, id uint64) bool {
	b := s.touch(boot)
	at, seen := slices.BinarySearch(b.ids, id)
	if seen || id <= b.floor {
		return false
	}
	b.ids = slices.Insert(b.ids, at, id)
	if len(b.ids) == 2*reorderWindow {
		b.floor = b.ids[reorderWindow-1]
		b.ids = slices.Delete(b.ids, 0, reorderWindow)
	}
	return true
}

// touch returns the record of a process, and moves it to the end.
func (s *seenRequests) touch(boot uint64) *bootRequests {
	for i, b := range *s {
		if b.boot == boot {
			*s = append(slices.Delete(*s, i, i+1), b)
			return b
		}
	}
	if len(*s) == rememberedBoots {
		*s = slices.Delete(*s, 0, 1)
	}
	b := &bootRequests{boot: boot}
	*s = append(*s, b)
	return b
}
