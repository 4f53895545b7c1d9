package extproc

import (
	"errors"
	"io"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	filterv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvcluster/kvcluster/cmd/internal/routing"
)

const (
	duplex = filterv3.ProcessingMode_FULL_DUPLEX_STREAMED
	// maxChunk keeps a reply below the 64 KiB that gateways accept per streamed chunk.
	maxChunk = 62000
)

// errAnswered ends a stream whose client has been sent an immediate response.
var errAnswered = errors.New("answered")

type phase int

const (
	awaitingHeaders phase = iota
	awaitingBody
	forwarded // the gateway has its destination
)

// exchange is one HTTP request on its way through a gateway.
type exchange struct {
	server *Server
	stream extprocv3.ExternalProcessor_ProcessServer
	shed   bool   // too many streams are open
	routed func() // stops the request timeout

	phase                     phase
	requestMode, responseMode filterv3.ProcessingMode_BodySendMode
	request                   routing.Request
	attempt                   *routing.Attempt // nil before routing, and if an unknown engine serves the request
	// unobserved is set while the gateway may close the stream although the engine still works.
	unobserved bool
}

func (x *exchange) run() error {
	defer x.close()
	for {
		message, err := x.stream.Recv()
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
	switch attempt := x.attempt; {
	case attempt == nil:
	case x.unobserved:
		time.AfterFunc(x.server.cfg.UnobservedFor, func() { attempt.End(routing.Unobserved, nil) })
	default:
		attempt.End(routing.Canceled, nil)
	}
}

func (x *exchange) handle(m *extprocv3.ProcessingRequest) error {
	if (x.phase == awaitingHeaders) != (m.GetRequestHeaders() != nil) {
		return status.Error(codes.FailedPrecondition, "expected the request headers first and once; set request_header_mode to SEND")
	}
	if x.phase != forwarded {
		if subset := subsetOf(m); subset != nil {
			x.request.Eligible = subset.contains
		}
	}
	switch r := m.GetRequest().(type) {
	case *extprocv3.ProcessingRequest_RequestHeaders:
		return x.requestHeaders(r.RequestHeaders, m.GetProtocolConfig())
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
		x.complete()
		return x.stream.Send(responseTrailersReply())
	}
	return nil // a kind of message that needs no reply, such as a window update
}

func (x *exchange) requestHeaders(h *extprocv3.HttpHeaders, config *extprocv3.ProtocolConfiguration) error {
	if x.shed {
		return x.answer(routing.Errorf(http.StatusTooManyRequests, "overloaded", "the endpoint picker has too many requests in progress; retry later, or raise --max-streams"))
	}
	// A gateway that names no modes follows the picker protocol.
	x.phase, x.requestMode, x.responseMode = awaitingBody, duplex, duplex
	if config != nil {
		x.requestMode, x.responseMode = config.GetRequestBodyMode(), config.GetResponseBodyMode()
	}
	path := header(h, ":path")
	// NGINX sends no path and has no response phase.
	x.unobserved = path == "" || x.responseMode == filterv3.ProcessingMode_NONE
	x.request.Path, _, _ = strings.Cut(path, "?")
	x.request.Lenient, x.request.ResponseHidden = true, x.unobserved || x.responseMode == filterv3.ProcessingMode_BUFFERED
	// Gateways often replace the client's key after this filter.
	if x.request.Authorization = x.server.core.EngineAuthorization(); x.request.Authorization == "" {
		x.request.Authorization = header(h, "authorization")
	}
	if x.request.Eligible == nil {
		x.request.Eligible = func(netip.AddrPort) bool { return true }
	}
	buffered := x.requestMode == filterv3.ProcessingMode_BUFFERED || x.requestMode == filterv3.ProcessingMode_BUFFERED_PARTIAL
	// In the other modes the gateway connects to an engine before the body arrives.
	needsBody := !h.GetEndOfStream() && (buffered || x.requestMode == duplex)
	var length int64
	if needsBody {
		length, _ = strconv.ParseInt(header(h, "content-length"), 10, 64) // 0 lets the body grow
	}
	body, refusal := x.server.core.NewBody(x.stream.Context(), length)
	if refusal != nil {
		return x.answer(refusal)
	}
	x.request.Body = body
	switch {
	case !needsBody:
		return x.forward(requestHeadersReply)
	case buffered:
		return x.stream.Send(requestHeadersReply(withoutDestination()))
	}
	return nil // the reply waits for the body
}

func (x *exchange) requestBody(b *extprocv3.HttpBody) error {
	if x.phase == forwarded {
		return x.passOn(requestBodyReply, x.requestMode, b.GetBody(), b.GetEndOfStream())
	}
	if refusal := x.request.Body.Append(x.stream.Context(), b.GetBody()); refusal != nil {
		return x.answer(refusal)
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

// forward routes the request and sends the destination in a reply of the given kind.
func (x *exchange) forward(reply replyKind) error {
	route, refusal := x.server.core.Route(x.stream.Context(), x.request)
	if refusal != nil {
		return x.answer(refusal)
	}
	x.phase, x.attempt = forwarded, route.Next()
	return x.stream.Send(destinationReply(reply, slices.Insert(x.attempt.Fallbacks(x.server.cfg.Fallbacks), 0, x.attempt.Address()), x.attempt.Rank()))
}

// forwardStreamed answers the headers and returns the body, which the gateway did not keep.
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

func (x *exchange) responseHeaders(h *extprocv3.HttpHeaders, m *extprocv3.ProcessingRequest) error {
	if served, ok := servedEndpoint(m); ok && x.attempt != nil {
		x.attempt = x.attempt.ServedBy(served)
	}
	var headers http.Header
	if code, err := strconv.Atoi(header(h, ":status")); err == nil && x.attempt != nil {
		headers = x.attempt.Responded(code)
	}
	// Without the response body, only the headers of a response that is not streamed mark its end.
	bodyHidden := x.responseMode == filterv3.ProcessingMode_NONE
	x.unobserved = bodyHidden
	if h.GetEndOfStream() || bodyHidden && !strings.HasPrefix(header(h, "content-type"), "text/event-stream") {
		x.complete()
	}
	return x.stream.Send(responseHeadersReply(&extprocv3.CommonResponse{HeaderMutation: setHeaders(headers)}))
}

func (x *exchange) responseBody(b *extprocv3.HttpBody) error {
	if x.attempt != nil {
		x.attempt.Observe(b.GetBody())
	}
	if b.GetEndOfStream() {
		x.complete()
	}
	return x.passOn(responseBodyReply, x.responseMode, b.GetBody(), b.GetEndOfStream())
}

func (x *exchange) complete() {
	if x.attempt != nil {
		x.attempt.End(routing.Completed, nil)
		x.attempt = nil
	}
}

// answer has the gateway respond to the client in place of an engine.
func (x *exchange) answer(e *routing.Error) error {
	if err := x.stream.Send(immediateReply(e)); err != nil {
		return err
	}
	return errAnswered
}
