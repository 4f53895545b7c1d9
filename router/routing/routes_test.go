package routing

import (
	"context"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/routing/budget"
	"github.com/kvcluster/kvcluster/router/routing/tenancy"
)

var administrativePaths = []string{"/flush_cache", "/sleep", "/metrics", "/metrics/v1/completions", "/v1/load_lora_adapter", "/v1/fault_tolerance/apply", "/v1/loads"}

func matchesInFile(t *testing.T, name, pattern string) [][]string {
	t.Helper()
	text, err := os.ReadFile("../../" + name)
	matches := regexp.MustCompile(pattern).FindAllStringSubmatch(string(text), -1)
	if len(matches) == 0 {
		t.Fatalf("no %s in %s: %v", pattern, name, err)
	}
	return matches
}

func TestEnvoyConfigurationListsTheClientRoutes(t *testing.T) {
	regexes := matchesInFile(t, "deploy/envoy.yaml", `regex: '(.*)'`)
	routed := func(path string) bool {
		return slices.ContainsFunc(regexes, func(m []string) bool { return regexp.MustCompile("^(?:" + m[1] + ")$").MatchString(path) })
	}
	for _, r := range append(routeList{{path: "/v1/responses/resp_1/cancel"}}, engineRoutes...) {
		if !routed(r.path) {
			t.Errorf("%s is missing", r.path)
		}
	}
	if i := slices.IndexFunc(administrativePaths, routed); i >= 0 {
		t.Errorf("%s is published", administrativePaths[i])
	}
}

func TestDocumentedHTTPRoutePublishesOnlyGuardedClientRoutes(t *testing.T) {
	const page = "docs/kubernetes.md"
	matchesInFile(t, page, `timeouts: \{request: 0s\}`)
	for _, m := range matchesInFile(t, page, `path: \{type: \w+, value: (\S+)\}`) {
		below := func(path string) bool { return strings.HasPrefix(path, m[1]) }
		if !isGuarded(m[1]) || slices.ContainsFunc(administrativePaths, below) || !slices.ContainsFunc(engineRoutes, func(r listedRoute) bool { return below(r.path) }) {
			t.Errorf("%s is published", m[1])
		}
	}
}

func TestRoutePatterns(t *testing.T) {
	for pattern, valid := range map[string]bool{
		"/": true, "/*": true, "/version": true, "GET /a/b/": true, "POST /a/*": true,
		"": false, "version": false, "get /a": false, "/a*": false, "/*/a": false, "/a/../b": false, "//a": false, "/a?b": false, "GET  /a": false,
	} {
		if err := CheckRoutes([]string{pattern}); (err == nil) != valid {
			t.Errorf("%q: %v", pattern, err)
		}
	}
}

// Whatever a client sends, a request that needs no key check cannot reach a keyless route, and
// routing holds no memory afterwards.
func FuzzCall(f *testing.F) {
	f.Add("POST", "/v1/audio/transcriptions", "multipart/form-data; boundary=b", "", []byte("--b\r\nContent-Disposition: form-data; name=model\r\n\r\nm\r\n--b--"))
	f.Add("GET", "/v1/models/..%2f..%2fsleep?model=m", "", "zstd", []byte("\x28\xb5\x2f\xfd\x20\x02\x11\x00\x00{}"))
	f.Fuzz(func(t *testing.T, method, target, contentType, encoding string, data []byte) {
		core := &Core{bodies: budget.New(MinBodyMemory), tenants: tenancy.New(nil)}
		c := (&Front{core: core}).NewCall(method, target, http.Header{"Content-Type": {contentType}, "Content-Encoding": {encoding}}.Values)
		if c.Listed() && (slices.Contains(strings.Split(c.route, "/"), "..") || !c.keyless && method != "OPTIONS" && !isGuarded(c.route)) {
			t.Errorf("%s %s is forwarded as %+v", method, target, c)
		}
		body, _ := core.NewBody(0) // only a length can be refused
		if refusal := body.Finish(context.Background(), data); refusal != nil {
			t.Fatalf("%s", refusal.Body)
		}
		if view, _ := c.admitBody(context.Background(), body); view != nil {
			view.Release()
		}
		body.Release()
		if used := core.bodies.Used(); used != 0 {
			t.Errorf("%d bytes remain", used)
		}
	})
}
