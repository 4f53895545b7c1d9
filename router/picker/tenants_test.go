package picker

import (
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"

	filterv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

const (
	buffered  = filterv3.ProcessingMode_BUFFERED
	streaming = filterv3.ProcessingMode_STREAMED
)

// verdict sends a request in a mode, and returns the status of its refusal or 200.
func (r *rig) verdict(mode filterv3.ProcessingMode_BodySendMode, head *message, body string) int {
	g := r.open().send(withModes(head, mode, duplex), requestBody(body, true))
	defer g.cancel()
	reply := g.next()
	if mode != duplex && strings.HasPrefix(reply, "request_headers") {
		reply = g.next()
	}
	if text, refused := strings.CutPrefix(reply, "immediate "); refused {
		return must(strconv.Atoi(text))
	}
	if !strings.HasPrefix(reply, "request_") {
		r.Fatal(reply)
	}
	return http.StatusOK
}

func TestClientsCannotNameAPeer(t *testing.T) {
	r := newRig(t, func(c *Config) { c.GatewayAuth = true })
	for _, c := range routingtest.ScreenedRequests() {
		for _, mode := range []filterv3.ProcessingMode_BodySendMode{duplex, buffered, streaming} {
			want := c.Status
			switch {
			case mode != streaming || strings.HasPrefix(c.Body, "{"):
			case slices.Contains(c.Headers, "gzip") || slices.Contains(c.Headers, "zstd"):
				want = http.StatusUnsupportedMediaType
			case strings.HasPrefix(c.Body, "--"): // engines accept no object in a form's vllm_xargs
				want = http.StatusOK
			}
			if got := r.verdict(mode, requestLine(c.Line, false, c.Headers...), c.Body); got != want {
				t.Errorf("%s in mode %v: got %d, want %d", c.Name, mode, got, want)
			}
		}
	}
	r.await("body_bytes 0\n")
}

func TestBodiesThatTheGatewayHidesAreRefused(t *testing.T) {
	r := newRig(t)
	r.open().send(withModes(requestHeaders(false), filterv3.ProcessingMode_NONE, duplex)).expect("immediate 500")
	g := r.open().send(withModes(requestHeaders(false), filterv3.ProcessingMode_BUFFERED_PARTIAL, duplex), requestBody(`{"model":"m",`, false))
	g.expect("request_headers -"+destinationKey, "immediate 413")
	g = r.open().send(withModes(withSubset(requestHeaders(false), r.a.Address()), streaming, duplex), requestBody(`{"bootstrap_`, false), requestBody(`host":"a"}`, false))
	g.expect("request_headers "+r.a.Address()+noRank, "request_body", "immediate 403")
}

func TestExtraKeyIsSaltedOrRefused(t *testing.T) {
	r := newRig(t)
	const body = `{"model":"m","messages":[],"extra_key":"a"}`
	for _, mode := range []filterv3.ProcessingMode_BodySendMode{duplex, buffered} {
		head := withModes(requestHeaders(false, "content-encoding", "gzip"), mode, duplex)
		g := r.open().send(head, requestBody(routingtest.Compress("gzip", body), true))
		first := must(g.stream.Recv()).GetRequestHeaders().GetResponse()
		second := must(g.stream.Recv()).GetRequestBody().GetResponse()
		g.cancel()
		changes := second.GetHeaderMutation()
		sent := second.GetBodyMutation().GetBody()
		if mode == duplex {
			changes = first.GetHeaderMutation()
			sent = second.GetBodyMutation().GetStreamedResponse().GetBody()
		}
		salt := gjson.GetBytes(sent, "cache_salt").Str
		if query, _ := r.index.Last("/query"); salt == "" || !strings.Contains(query, salt) {
			t.Errorf("%v: sent %s after the query %s", mode, sent, query)
		}
		length := changes.GetSetHeaders()[len(changes.GetSetHeaders())-1].GetHeader()
		if fmt.Sprintf("%s %s", length.Key, length.RawValue) != fmt.Sprint("content-length ", len(sent)) || !slices.Contains(changes.GetRemoveHeaders(), "content-encoding") {
			t.Errorf("%v: %v", mode, changes)
		}
	}
	withoutPath := &message{Request: &extprocv3.ProcessingRequest_RequestHeaders{RequestHeaders: headers(false)}}
	if got := [2]int{r.verdict(streaming, requestHeaders(false), body), r.verdict(duplex, withoutPath, body)}; got != [2]int{400, 400} {
		t.Errorf("where the body cannot be changed: %v", got)
	}
}

func TestTheEnginesKeyFetchesNoMediaForOtherClients(t *testing.T) {
	r := newKeyedRig(t, func(c *Config) { c.EngineKey = func() string { return "key" } })
	const body = `{"model":"m","messages":[{"role":"user","content":[{"type":"image_url","image_url":{"url":"http://192.0.2.1/a"}}]}]}`
	for want, key := range []string{"", routingtest.Key} {
		r.verdict(duplex, requestHeaders(false, "authorization", key), body)
		const render = "/v1/chat/completions/render"
		if got := r.a.Count(render) + r.b.Count(render) + r.c.Count(render); got != want {
			t.Errorf("with the key %q: %d calls", key, got)
		}
	}
}

func TestPriorityThatCannotBeRemovedIsRefused(t *testing.T) {
	r := newRig(t, func(c *Config) { c.GatewayAuth = true })
	for mode, want := range map[filterv3.ProcessingMode_BodySendMode]int{buffered: http.StatusOK, streaming: http.StatusBadRequest} {
		if got := r.verdict(mode, requestLine("POST /v1/completions", false), `{"model":"m","priority":-1}`); got != want {
			t.Errorf("in mode %v: got %d, want %d", mode, got, want)
		}
	}
}
