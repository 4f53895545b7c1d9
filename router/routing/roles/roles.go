// Package roles holds what a router needs beside engines that separate prefill from decode. It
// pairs no engines: it names the problem, and keeps clients from pairing them.
//
// An SGLang server with a role refuses whole requests, so it is out of service. vLLM serves them
// in either role, so a pod's label only causes a warning.
package roles

import (
	"net/http"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/apierror"
)

// ErrDisaggregated means that the engines for a request run only prefill or only decode.
var ErrDisaggregated = apierror.NewError(http.StatusServiceUnavailable, "disaggregated_fleet",
	"the engines run only prefill or only decode: %s", api.DisaggregationAdvice)

// peerHeaders name addresses that llm-d's sidecar or SGLang then calls. The sidecar's own allowlist
// is off by default. Package screen has the fields of a body that do the same.
var peerHeaders = []string{
	"x-llm-d-prefiller-host-port", "x-prefiller-host-port",
	"x-llm-d-encoder-hosts-ports", "x-encoder-hosts-ports",
	"x-llm-d-kv-cache-source-host-port", "x-kv-cache-source-host-port",
	"x-data-parallel-host-port",
	"x-override-bootstrap-host", "x-override-bootstrap-port", "x-override-bootstrap-room", "x-sgl-supernode-peer",
}

// HeadersToRemove returns the lower-case names of the request headers that must not reach an
// engine or its sidecar. The caller may append to the result, but not modify it.
func HeadersToRemove(allowed bool) []string {
	if allowed {
		return nil
	}
	return peerHeaders[:len(peerHeaders):len(peerHeaders)]
}

// Out returns why an engine that reports a role is out of service, or "". A decode engine can
// serve clients that may name its prefill engine.
func Out(role string, clientsPair bool) string {
	switch {
	case role == api.RolePrefill:
		return api.OutPrefillOnly
	case role == api.RoleDecode && !clientsPair:
		return api.OutDecodeOnly
	}
	return ""
}
