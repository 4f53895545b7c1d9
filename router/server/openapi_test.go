package server

import (
	"encoding/json"
	"mime"
	"net/url"
	"strings"
	"sync"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"

	"github.com/kvcluster/kvcluster/router/server/servertest"
)

var loadSpec = sync.OnceValues(func() (*openapi3.T, error) {
	loader := openapi3.NewLoader()
	spec, err := loader.LoadFromFile("../../docs/openapi.yaml")
	if err != nil {
		return nil, err
	}
	return spec, spec.Validate(loader.Context)
})

func specOf(t testing.TB) *openapi3.T {
	spec, err := loadSpec()
	if err != nil {
		t.Fatal(err)
	}
	return spec
}

// checkAgainstSpec validates one exchange of the HTTP contract. The Mooncake dialects are not
// in the OpenAPI file.
func checkAgainstSpec(t testing.TB, r servertest.Request, a servertest.Answer) {
	t.Helper()
	target, err := url.Parse(r.Path)
	if err != nil {
		t.Fatal(err)
	}
	item := specOf(t).Paths.Value(target.Path)
	if item == nil || item.Operations()[r.Method] == nil {
		return
	}
	op := item.Operations()[r.Method]
	if op.RequestBody != nil && a.Status < 300 {
		var body map[string]any
		if json.Unmarshal([]byte(r.Body), &body) != nil || body["model_name"] == nil && body["url"] == nil {
			return
		}
		if err := op.RequestBody.Value.Content.Get("application/json").Schema.Value.VisitJSON(body); err != nil {
			t.Errorf("%s %s accepts a body that openapi.yaml forbids: %.300v", r.Method, r.Path, err)
		}
	}
	response := op.Responses.Status(a.Status)
	if response == nil && a.Status >= 400 {
		response = op.Responses.Default()
	}
	kind, _, _ := mime.ParseMediaType(a.Header.Get("Content-Type"))
	switch {
	case a.Status >= 400 && strings.Contains(r.ContentType, "msgpack"):
	case response == nil || kind != "" && response.Value.Content[kind] == nil:
		t.Errorf("%s %s: openapi.yaml lacks status %d with content type %q", r.Method, r.Path, a.Status, kind)
	case kind == "application/json":
		var body any
		if err = json.Unmarshal([]byte(a.Body), &body); err == nil {
			err = response.Value.Content[kind].Schema.Value.VisitJSON(body)
		}
		if err != nil {
			t.Errorf("%s %s: the response violates openapi.yaml: %.300v", r.Method, r.Path, err)
		}
	}
}

// The contract does not cover what a node reports about itself.
func TestOpenAPIAdminResponses(t *testing.T) {
	f := setup(t, Config{})
	for _, path := range []string{"/status", "/routing", "/ready", "/members", "/shards", "/metrics", "/ui"} {
		a := f.do("GET", path, "", "")
		checkAgainstSpec(t, servertest.Request{Method: "GET", Path: path}, servertest.Answer{Status: a.status, Header: a.header, Body: a.body})
	}
}
