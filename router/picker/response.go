package picker

import (
	"bytes"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	filterv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"

	"github.com/kvcluster/kvcluster/router/routing"
)

func (x *exchange) responseHeaders(h *extprocv3.HttpHeaders, m *extprocv3.ProcessingRequest) error {
	if x.phase == awaitingBody { // the gateway gave up on the request
		x.request.Body.Release()
	}
	x.phase = forwarded
	x.checkReporter()
	if served, ok := servedEndpoint(m); ok && x.attempt != nil {
		x.attempt = x.attempt.ServedBy(served)
		x.checkReporter()
	}
	code, _ := strconv.Atoi(header(h, ":status")) // 0 if the gateway hides it
	if x.call != nil {
		x.call.Answered(code)
	}
	if code >= http.StatusBadRequest && !isFromUpstream(h) {
		x.local = code
	}
	if x.call != nil && x.call.Denied() != nil && isFromUpstream(h) {
		return x.refuse(x.call.Denied())
	}
	var headers http.Header
	if code != 0 && x.attempt != nil && x.local == 0 {
		headers = x.call.Responded(x.attempt, code)
	}
	reply := &extprocv3.CommonResponse{HeaderMutation: setHeaders(headers)}
	listsModels := code == http.StatusOK && x.call != nil && x.call.ListsModels()
	replaced := listsModels && isFromUpstream(h) && !h.GetEndOfStream()
	if replaced {
		x.replaceBody(reply, x.server.front.ModelList())
	}
	if code == http.StatusSwitchingProtocols && isBuffered(x.responseMode) {
		reply.Status = skipBody
	}
	// Without the response body, only the headers of a response that is not streamed mark its end.
	bodyHidden := x.responseMode == filterv3.ProcessingMode_NONE
	streams := code == http.StatusSwitchingProtocols || strings.HasPrefix(header(h, "content-type"), "text/event-stream")
	x.unobserved = bodyHidden
	endsWithHeaders := bodyHidden && !streams
	if h.GetEndOfStream() || replaced || endsWithHeaders {
		x.end(routing.Completed)
	}
	return x.stream.Send(responseHeadersReply(reply))
}

// checkReporter must precede the use of any message about the response.
func (x *exchange) checkReporter() {
	if x.attempt != nil {
		x.call.CheckReporter(x.stream.Context(), x.attempt)
	}
}

// isFromUpstream tells an engine's response from the gateway's own. Engines send Date and Server,
// which Envoy adds to its own responses only after the filters.
func isFromUpstream(h *extprocv3.HttpHeaders) bool {
	return header(h, "date") != "" || header(h, "server") != "" || header(h, "x-envoy-upstream-service-time") != ""
}

// replaceBody has the client receive body with the engine's headers, such as those of CORS.
func (x *exchange) replaceBody(headersReply *extprocv3.CommonResponse, body []byte) {
	headersReply.HeaderMutation.RemoveHeaders = []string{"content-length", "content-encoding"}
	if x.responseMode == duplex {
		x.replacement = body
		return
	}
	headersReply.Status = skipBody
	headersReply.BodyMutation = &extprocv3.BodyMutation{Mutation: &extprocv3.BodyMutation_Body{Body: body}}
}

func (x *exchange) responseBody(b *extprocv3.HttpBody) error {
	x.checkReporter()
	chunk := b.GetBody()
	switch {
	case x.replacement != nil && !b.GetEndOfStream():
		return nil
	case x.replacement != nil:
		chunk = x.replacement
		x.replacement = nil
	case x.attempt == nil:
	case x.local != 0:
		x.attempt.End(classifyLocalReply(x.local, chunk))
	default:
		x.attempt.Observe(chunk)
	}
	if b.GetEndOfStream() {
		x.end(routing.Completed)
	}
	return x.passOn(responseBodyReply, x.responseMode, chunk, b.GetEndOfStream())
}

// engineFaults are the reasons in Envoy's own responses that are an engine's fault.
var engineFaults = map[string]routing.Ending{
	"remote connection failure": routing.NotReached,
	"connection timeout":        routing.NotReached,
	"connection termination":    routing.Broken,
	"remote reset":              routing.Broken,
	"protocol error":            routing.Broken,
}

func classifyLocalReply(status int, body []byte) (routing.Ending, error) {
	_, text, _ := bytes.Cut(body, []byte("reset reason: "))
	for reason, ending := range engineFaults {
		if bytes.HasPrefix(text, []byte(reason)) {
			return ending, fmt.Errorf("the gateway reports: %s", reason)
		}
	}
	timedOut := status == http.StatusGatewayTimeout || status == http.StatusRequestTimeout
	// Without its text, a 502 or 503 may also be a failed connection. The rank's test tells.
	unexplained := status >= http.StatusBadGateway && len(body) == 0
	if timedOut || unexplained {
		return routing.Canceled, nil
	}
	return routing.Withheld, nil
}

func (x *exchange) responseTrailers() error {
	x.checkReporter()
	x.end(routing.Completed)
	if x.replacement != nil {
		if err := x.passOn(responseBodyReply, duplex, x.replacement, false); err != nil {
			return err
		}
	}
	return x.stream.Send(responseTrailersReply())
}

func (x *exchange) end(ending routing.Ending) {
	switch {
	case x.attempt == nil:
	case x.local != 0:
		x.attempt.End(classifyLocalReply(x.local, nil))
		x.attempt.Replaced(x.local)
	default:
		x.attempt.End(ending, nil)
		x.attempt.Delivered()
	}
	x.attempt = nil
}
