package picker

import (
	"cmp"
	"net/http"
	"net/netip"
	"strconv"
	"strings"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	filterv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

// The names of the endpoint picker protocol.
const (
	destinationKey  = "x-gateway-destination-endpoint"
	servedKey       = destinationKey + "-served"
	subsetKey       = destinationKey + "-subset"
	balancerSpace   = "envoy.lb"
	subsetHintSpace = "envoy.lb.subset_hint"
)

// headerValues returns all values of a header. Envoy sends raw_value, and NGINX value.
func headerValues(h *extprocv3.HttpHeaders, name string) (values []string) {
	for _, v := range h.GetHeaders().GetHeaders() {
		if strings.EqualFold(v.GetKey(), name) {
			values = append(values, cmp.Or(string(v.GetRawValue()), v.GetValue()))
		}
	}
	return values
}

func header(h *extprocv3.HttpHeaders, name string) string { return cmp.Or(headerValues(h, name)...) }

func metadata(m *extprocv3.ProcessingRequest, namespace, key string) *structpb.Value {
	return m.GetMetadataContext().GetFilterMetadata()[namespace].GetFields()[key]
}

func servedEndpoint(m *extprocv3.ProcessingRequest) (netip.AddrPort, bool) {
	address, err := netip.ParseAddrPort(metadata(m, balancerSpace, servedKey).GetStringValue())
	return address, err == nil
}

// subset holds the endpoints that a gateway allows. Port 0 stands for every port.
type subset map[netip.AddrPort]bool

// subsetOf returns nil without a hint. A hint without a valid entry allows no endpoint.
func subsetOf(m *extprocv3.ProcessingRequest) subset {
	hint := metadata(m, subsetHintSpace, subsetKey)
	if hint == nil {
		return nil
	}
	s := subset{}
	for _, value := range append([]*structpb.Value{hint}, hint.GetListValue().GetValues()...) {
		for entry := range strings.SplitSeq(value.GetStringValue(), ",") {
			entry = strings.TrimSpace(entry)
			if address, err := netip.ParseAddrPort(entry); err == nil {
				s[address] = true
			} else if ip, err := netip.ParseAddr(strings.Trim(entry, "[]")); err == nil {
				s[netip.AddrPortFrom(ip, 0)] = true
			}
		}
	}
	return s
}

func (s subset) contains(address netip.AddrPort) bool {
	return s[address] || s[netip.AddrPortFrom(address.Addr(), 0)]
}

// setHeaders overwrites headers of the same names.
func setHeaders(headers http.Header) *extprocv3.HeaderMutation {
	mutation := &extprocv3.HeaderMutation{}
	for name, values := range headers {
		mutation.SetHeaders = append(mutation.SetHeaders, &corev3.HeaderValueOption{
			Header:       &corev3.HeaderValue{Key: strings.ToLower(name), RawValue: []byte(values[0])},
			AppendAction: corev3.HeaderValueOption_OVERWRITE_IF_EXISTS_OR_ADD,
		})
	}
	return mutation
}

// withoutDestination removes a client's own destination before the picker has set one, and other headers.
func withoutDestination(remove []string) *extprocv3.CommonResponse {
	return &extprocv3.CommonResponse{HeaderMutation: &extprocv3.HeaderMutation{RemoveHeaders: append(remove, destinationKey)}}
}

// destinationReply names the endpoints in a header and in metadata: gateways read one or the other.
func destinationReply(reply replyKind, endpoints []netip.AddrPort, set []routing.Header, remove []string) *extprocv3.ProcessingResponse {
	names := make([]string, len(endpoints))
	for i, e := range endpoints {
		names[i] = e.String()
	}
	destination := strings.Join(names, ",")
	headers := http.Header{destinationKey: {destination}}
	for _, h := range set {
		if h.Value == "" {
			remove = append(remove, strings.ToLower(h.Name))
		} else {
			headers.Set(h.Name, h.Value)
		}
	}
	mutation := setHeaders(headers)
	mutation.RemoveHeaders = remove
	message := reply(&extprocv3.CommonResponse{HeaderMutation: mutation, ClearRouteCache: true})
	fields := map[string]*structpb.Value{destinationKey: structpb.NewStringValue(destination)}
	message.DynamicMetadata = &structpb.Struct{Fields: map[string]*structpb.Value{
		balancerSpace: structpb.NewStructValue(&structpb.Struct{Fields: fields}),
	}}
	return message
}

// withBody makes a reply announce a changed body. It also carries that body, unless it is streamed.
func withBody(reply replyKind, body []byte, mode filterv3.ProcessingMode_BodySendMode) replyKind {
	return func(r *extprocv3.CommonResponse) *extprocv3.ProcessingResponse {
		length := setHeaders(http.Header{"content-length": {strconv.Itoa(len(body))}})
		r.HeaderMutation.SetHeaders = append(r.HeaderMutation.SetHeaders, length.SetHeaders...)
		if mode != duplex {
			r.BodyMutation = &extprocv3.BodyMutation{Mutation: &extprocv3.BodyMutation_Body{Body: body}}
		}
		return reply(r)
	}
}

func streamed(chunk []byte, endOfStream bool) *extprocv3.CommonResponse {
	return &extprocv3.CommonResponse{BodyMutation: &extprocv3.BodyMutation{Mutation: &extprocv3.BodyMutation_StreamedResponse{
		StreamedResponse: &extprocv3.StreamedBodyResponse{Body: chunk, EndOfStream: endOfStream},
	}}}
}

// replyKind wraps the reply to one kind of message.
type replyKind func(*extprocv3.CommonResponse) *extprocv3.ProcessingResponse

func requestHeadersReply(r *extprocv3.CommonResponse) *extprocv3.ProcessingResponse {
	return &extprocv3.ProcessingResponse{Response: &extprocv3.ProcessingResponse_RequestHeaders{
		RequestHeaders: &extprocv3.HeadersResponse{Response: r},
	}}
}

func requestBodyReply(r *extprocv3.CommonResponse) *extprocv3.ProcessingResponse {
	return &extprocv3.ProcessingResponse{Response: &extprocv3.ProcessingResponse_RequestBody{
		RequestBody: &extprocv3.BodyResponse{Response: r},
	}}
}

func responseHeadersReply(r *extprocv3.CommonResponse) *extprocv3.ProcessingResponse {
	return &extprocv3.ProcessingResponse{Response: &extprocv3.ProcessingResponse_ResponseHeaders{
		ResponseHeaders: &extprocv3.HeadersResponse{Response: r},
	}}
}

func responseBodyReply(r *extprocv3.CommonResponse) *extprocv3.ProcessingResponse {
	return &extprocv3.ProcessingResponse{Response: &extprocv3.ProcessingResponse_ResponseBody{
		ResponseBody: &extprocv3.BodyResponse{Response: r},
	}}
}

func requestTrailersReply() *extprocv3.ProcessingResponse {
	return &extprocv3.ProcessingResponse{Response: &extprocv3.ProcessingResponse_RequestTrailers{
		RequestTrailers: &extprocv3.TrailersResponse{},
	}}
}

func responseTrailersReply() *extprocv3.ProcessingResponse {
	return &extprocv3.ProcessingResponse{Response: &extprocv3.ProcessingResponse_ResponseTrailers{
		ResponseTrailers: &extprocv3.TrailersResponse{},
	}}
}

func immediateReply(e *request.Error) *extprocv3.ProcessingResponse {
	return &extprocv3.ProcessingResponse{Response: &extprocv3.ProcessingResponse_ImmediateResponse{ImmediateResponse: &extprocv3.ImmediateResponse{
		Status:  &typev3.HttpStatus{Code: typev3.StatusCode(e.Status)},
		Headers: setHeaders(e.Header()),
		Body:    e.Body,
	}}}
}
