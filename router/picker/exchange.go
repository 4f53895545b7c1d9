package picker

import (
	"errors"
	"io"
	"net/http"
	"net/netip"
	"strconv"
	"sync/atomic"
	"time"

	filterv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

const (
	duplex = filterv3.ProcessingMode_FULL_DUPLEX_STREAMED
	// skipBody in a reply to headers has the gateway send no body messages in that direction.
	skipBody = extprocv3.CommonResponse_CONTINUE_AND_REPLACE
	// maxChunk keeps a reply within gRPC's buffers of 32 KiB; the next size is 1 MiB. Gateways accept 64 KiB.
	maxChunk = 32000
)

// errResponded ends a stream whose client has been sent an immediate response.
var errResponded = errors.New("responded")

var errTooManyStreams = request.NewError(http.StatusTooManyRequests, "overloaded",
	"the endpoint picker has too many requests in progress; retry later, or raise --max-streams")

// errPartialBody refuses a body whose rest would reach the engine unscreened.
var errPartialBody = request.NewError(http.StatusRequestEntityTooLarge, "body_too_large",
	"the request body exceeds the gateway's buffer; raise its limit, or set request_body_mode to FULL_DUPLEX_STREAMED")

var errHiddenBody = request.NewError(http.StatusInternalServerError, "body_hidden",
	"the gateway does not show request bodies to the endpoint picker; set request_body_mode to FULL_DUPLEX_STREAMED")

type phase int

const (
	awaitingHeaders phase = iota
	awaitingBody
	forwarded // the gateway has its destination, or needs none
)

// exchange is one HTTP request on its way through a gateway.
type exchange struct {
	server *Server
	stream extprocv3.ExternalProcessor_ProcessServer
	shed   bool   // too many streams are open
	routed func() // stops the request timeout
	// refusal is the error that the picker has ended the request with; nil = none. The request timeout sets it too.
	refusal atomic.Pointer[request.Error]

	phase                     phase
	requestMode, responseMode filterv3.ProcessingMode_BodySendMode
	call                      *routing.Call // nil if the stream began with the response
	releaseHeaders            func()
	request                   routing.Request
	attempt                   *routing.Attempt // nil before routing, and if an unknown engine serves the request
	// unobserved is set while the gateway may close the stream although the engine still works.
	unobserved bool
	// local is the status with which the gateway responds in the engine's place; 0 = it does not.
	local int
	// replacement stands in for the response body until it has been sent.
	replacement []byte
}

func (x *exchange) run() error {
	defer x.close()
	for {
		message, err := x.receive()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil {
			err = x.handle(message)
		}
		if err != nil {
			return err
		}
		if x.phase == forwarded {
			x.routed()
		}
	}
}

func (x *exchange) close() {
	if x.request.Body != nil {
		x.request.Body.Release()
	}
	if x.releaseHeaders != nil {
		x.releaseHeaders()
	}
	attempt := x.attempt
	staysBooked := attempt != nil && x.unobserved && x.local == 0
	if !staysBooked {
		x.end(routing.Canceled)
	}
	if x.call != nil {
		x.call.End(x.refusal.Load())
	}
	if staysBooked {
		time.AfterFunc(x.server.cfg.UnobservedFor, func() {
			attempt.End(routing.Unobserved, nil)
			attempt.Delivered()
		})
	}
}

func (x *exchange) handle(m *extprocv3.ProcessingRequest) error {
	// If an earlier filter responds to the request, the stream begins with that response.
	opens := m.GetRequestHeaders() != nil || m.GetResponseHeaders() != nil && x.phase == awaitingHeaders
	if opens != (x.phase == awaitingHeaders) {
		return status.Error(codes.FailedPrecondition, "expected the request headers first and once; set request_header_mode to SEND")
	}
	if opens {
		// A gateway that names no modes follows the picker protocol.
		x.requestMode = duplex
		x.responseMode = duplex
		if config := m.GetProtocolConfig(); config != nil {
			x.requestMode = config.GetRequestBodyMode()
			x.responseMode = config.GetResponseBodyMode()
		}
	}
	if x.phase != forwarded {
		if subset := subsetOf(m); subset != nil {
			x.request.Eligible = subset.contains
		}
	}
	switch r := m.GetRequest().(type) {
	case *extprocv3.ProcessingRequest_RequestHeaders:
		return x.requestHeaders(r.RequestHeaders)
	case *extprocv3.ProcessingRequest_RequestBody:
		return x.requestBody(r.RequestBody)
	case *extprocv3.ProcessingRequest_RequestTrailers:
		if x.phase == awaitingBody && x.requestMode == duplex {
			if err := x.forwardStreamed(false); err != nil {
				return err
			}
		}
		return x.stream.Send(requestTrailersReply())
	case *extprocv3.ProcessingRequest_ResponseHeaders:
		return x.responseHeaders(r.ResponseHeaders, m)
	case *extprocv3.ProcessingRequest_ResponseBody:
		return x.responseBody(r.ResponseBody)
	case *extprocv3.ProcessingRequest_ResponseTrailers:
		return x.responseTrailers()
	}
	return nil // a kind of message that needs no reply, such as a window update
}

func (x *exchange) requestHeaders(h *extprocv3.HttpHeaders) error {
	method := header(h, ":method")
	path := header(h, ":path")
	x.call = x.server.front.NewCall(method, path, func(name string) []string { return headerValues(h, name) })
	if x.shed {
		return x.refuse(errTooManyStreams)
	}
	x.server.core.AwaitStart(x.stream.Context())
	x.phase = awaitingBody
	var refusal *request.Error
	x.releaseHeaders, refusal = x.server.front.HoldHeaders(x.call.HeaderBytes())
	if refusal != nil {
		return x.refuse(refusal)
	}
	// NGINX sends no path and has no response phase.
	x.unobserved = path == "" || x.responseMode == filterv3.ProcessingMode_NONE
	x.request.ResponseHidden = x.unobserved || x.responseMode == filterv3.ProcessingMode_BUFFERED
	// In the other modes, Envoy fails a request whose reply takes longer than its message_timeout. And a booking whose
	// end is not reported stays for a fixed time, so such bookings do not show whether an engine is full.
	x.request.SkipsQueue = x.requestMode != duplex || x.unobserved
	if x.request.Eligible == nil {
		x.request.Eligible = func(netip.AddrPort) bool { return true }
	}
	buffered := isBuffered(x.requestMode)
	tunnel := opensTunnel(method, header(h, "upgrade"))
	// In the other modes the gateway connects to an engine before the body arrives.
	bodyPrecedesRouting := buffered || x.requestMode == duplex
	needsBody := !h.GetEndOfStream() && !tunnel && bodyPrecedesRouting
	hidden := x.requestMode == filterv3.ProcessingMode_NONE && !h.GetEndOfStream() && !tunnel
	if hidden && !x.server.cfg.AllowSidecarHeaders {
		return x.refuse(errHiddenBody)
	}
	var length int64
	if needsBody {
		length, _ = strconv.ParseInt(header(h, "content-length"), 10, 64) // 0 lets the body grow
	}
	x.request.Body, refusal = x.server.core.NewBody(length)
	if refusal != nil {
		return x.refuse(refusal)
	}
	switch {
	case tunnel && buffered: // the gateway would hold its frames until it closes
		return x.forward(func(r *extprocv3.CommonResponse) *extprocv3.ProcessingResponse {
			r.Status = skipBody
			return requestHeadersReply(r)
		})
	case !needsBody:
		return x.forward(requestHeadersReply)
	case buffered:
		return x.stream.Send(requestHeadersReply(withoutDestination(x.call.HeadersToRemove())))
	}
	return nil // the reply waits for the body
}

func isBuffered(mode filterv3.ProcessingMode_BodySendMode) bool {
	return mode == filterv3.ProcessingMode_BUFFERED || mode == filterv3.ProcessingMode_BUFFERED_PARTIAL
}

// opensTunnel reports whether the client sends nothing more until it has the response. A POST
// may offer an upgrade to h2c, but sends its body at once.
func opensTunnel(method, upgrade string) bool {
	return method == http.MethodConnect || method == http.MethodGet && upgrade != ""
}

func (x *exchange) requestBody(b *extprocv3.HttpBody) error {
	if x.phase == forwarded {
		return x.passUnrouted(b)
	}
	if x.requestMode == filterv3.ProcessingMode_BUFFERED_PARTIAL && !b.GetEndOfStream() {
		return x.refuse(errPartialBody)
	}
	x.server.core.NoteProgress()
	add := x.request.Body.Append
	if x.requestMode != duplex || b.GetEndOfStream() {
		add = x.request.Body.Finish
	}
	if refusal := add(x.stream.Context(), b.GetBody()); refusal != nil {
		return x.refuse(refusal)
	}
	switch {
	case x.requestMode != duplex:
		defer x.request.Body.Release()
		return x.forward(requestBodyReply)
	case b.GetEndOfStream():
		return x.forwardStreamed(true)
	}
	return nil
}

// passUnrouted passes on a chunk of a body that arrives after its destination was chosen.
func (x *exchange) passUnrouted(b *extprocv3.HttpBody) error {
	if x.call != nil {
		if refusal := x.call.AdmitChunk(b.GetBody()); refusal != nil {
			return x.refuse(refusal)
		}
	}
	return x.passOn(requestBodyReply, x.requestMode, b.GetBody(), b.GetEndOfStream())
}

// forward routes the request and sends the destination in a reply of the given kind.
func (x *exchange) forward(reply replyKind) error {
	route, refusal := x.call.Route(x.stream.Context(), x.request)
	if refusal == nil {
		x.routed() // the request has arrived, and may now wait for its turn
		x.attempt, refusal = x.call.Next(x.stream.Context(), route)
	}
	if refusal != nil {
		return x.refuse(refusal)
	}
	x.phase = forwarded
	if x.call.Rewritten() {
		body, _ := x.request.Body.Bytes() // only a body marked as sent is evicted
		reply = withBody(reply, body, x.requestMode)
	}
	endpoints := []netip.AddrPort{x.attempt.Address()}
	if !x.call.Keyless() {
		endpoints = append(endpoints, x.attempt.Fallbacks(x.server.cfg.Fallbacks)...)
	}
	return x.stream.Send(destinationReply(reply, endpoints, x.attempt.Headers(), x.call.HeadersToRemove()))
}

// forwardStreamed replies to the headers and returns the body, which the gateway did not keep.
func (x *exchange) forwardStreamed(endOfStream bool) error {
	defer x.request.Body.Release()
	if err := x.forward(requestHeadersReply); err != nil {
		return err
	}
	body, _ := x.request.Body.Bytes() // only a body marked as sent is evicted
	return x.passOn(requestBodyReply, duplex, body, endOfStream)
}

// passOn lets body bytes continue unchanged.
func (x *exchange) passOn(reply replyKind, mode filterv3.ProcessingMode_BodySendMode, body []byte, endOfStream bool) error {
	if mode != duplex {
		return x.stream.Send(reply(&extprocv3.CommonResponse{}))
	}
	for len(body) > maxChunk {
		if err := x.stream.Send(reply(streamed(body[:maxChunk], false))); err != nil {
			return err
		}
		body = body[maxChunk:]
	}
	return x.stream.Send(reply(streamed(body, endOfStream)))
}

// refuse has the gateway respond to the client in place of an engine.
func (x *exchange) refuse(e *request.Error) error {
	x.refusal.Store(e)
	x.server.front.Refused(e)
	if err := x.stream.Send(immediateReply(e)); err != nil {
		return err
	}
	return errResponded
}
