package routing

import (
	"fmt"
	"net/http"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/router/routing/request"
)

// ModelsPath lists the models.
const ModelsPath = "/v1/models"

// clientRoutes are the inference and tokenizing routes of vLLM 0.35 and SGLang 1.0, apart from
// those of a stored response. Administrative routes also exist below /v1.
var clientRoutes = map[string][]string{
	http.MethodPost: {
		request.ChatPath, request.CompletionsPath, request.ResponsesPath, request.MessagesPath, request.GeneratePath,
		"/v1/chat/completions/batch", "/v1/decisions", "/v1/systemone", "/v1/audio/transcriptions", "/v1/audio/translations",
		"/inference/v1/generate", "/cohere/v2/chat", "/invocations", "/vertex_generate", "/api/chat", "/api/generate", "/api/show",

		"/v1/embeddings", "/v2/embed", "/encode", "/pooling", "/classify", "/v1/classify",
		"/score", "/v1/score", "/generative_scoring", "/rerank", "/v1/rerank", "/v2/rerank",

		"/tokenize", "/v1/tokenize", "/detokenize", "/v1/detokenize", "/v1/messages/count_tokens", "/parse_function_call", "/separate_reasoning",
		"/v1/chat/completions/render", "/v1/completions/render", "/v1/messages/render", "/v1/responses/render", "/cohere/v2/chat/render",
		"/v1/chat/completions/derender", "/v1/completions/derender",
	},
	http.MethodPut: {request.GeneratePath, "/encode", "/classify", "/v1/rerank"},
	http.MethodGet: {ModelsPath, ModelsPath + "/*", "/v1/realtime", "/tokenizer_info", "/api/tags"},
}

// guardedPrefixes are the paths for which both engines demand their API key. SGLang also guards most other paths,
// but vLLM does not.
var guardedPrefixes = []string{"/v1/", "/v2/", "/inference/", "/cohere/"}

// routeList is a set of routes. A path that ends in "/*" stands for all paths below it.
type routeList []listedRoute

type listedRoute struct {
	method, path string // method "" = any
}

var engineRoutes = func() (l routeList) {
	for method, paths := range clientRoutes {
		for _, path := range paths {
			l = append(l, listedRoute{method, path})
		}
	}
	return l
}()

var routeSyntax = regexp.MustCompile(`^(?:([A-Z]+) )?((?:/[^\s/*?#%]+)*/(?:[^\s/*?#%]*|\*))$`)

// parseRoutes reads patterns such as "/version", "POST /v1/custom" and "/plugin/*".
func parseRoutes(patterns []string) (l routeList, err error) {
	for _, pattern := range patterns {
		match := routeSyntax.FindStringSubmatch(pattern)
		if match == nil || !isClean(match[2]) {
			return nil, fmt.Errorf(`invalid route %q: expected an optional method and a path, such as "/version", "POST /v1/custom" or "/plugin/*"`, pattern)
		}
		l = append(l, listedRoute{match[1], match[2]})
	}
	return l, nil
}

// contains reports whether the list has a route. A CORS preflight matches the path of a route with any method.
func (l routeList) contains(method, path string) bool {
	return slices.ContainsFunc(l, func(r listedRoute) bool {
		prefix, subtree := strings.CutSuffix(r.path, "*")
		pathMatches := path == r.path || subtree && strings.HasPrefix(path, prefix)
		methodMatches := r.method == "" || r.method == method || method == http.MethodOptions
		return pathMatches && methodMatches
	})
}

// isClean reports whether no server on the way can normalize p into another route.
func isClean(p string) bool {
	return (p == "/" || path.Clean(p) == strings.TrimSuffix(p, "/")) && !strings.Contains(p, `\`)
}

// isStoredResponse reports whether a request reads or cancels a response of the Responses API.
func isStoredResponse(method, path string) bool {
	id, below := strings.CutPrefix(path, request.ResponsesPath+"/")
	id, cancels := strings.CutSuffix(id, "/cancel")
	if !below || !request.ValidResponseID(id) {
		return false
	}
	if cancels {
		return method == http.MethodOptions || method == http.MethodPost
	}
	return method == http.MethodOptions || method == http.MethodGet
}

func isGuarded(path string) bool {
	return slices.ContainsFunc(guardedPrefixes, func(prefix string) bool { return strings.HasPrefix(path, prefix) })
}

// withoutPrefix returns the route that remains if a gateway strips a prefix such as /team from
// path. Engines answer every path below /metrics themselves, without a key.
func withoutPrefix(path string) string {
	if strings.HasPrefix(path, "/metrics") {
		return path
	}
	for i := range len(path) {
		if isGuarded(path[i:]) {
			return path[i:]
		}
	}
	return path
}
