package server

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"

	"github.com/kvcluster/kvcluster/router/api"
)

func TestOpenAPIListsEveryRoute(t *testing.T) {
	var served, specified []string
	for path, rt := range setup(t, Config{}).router.routes {
		for method, handler := range map[string]func(*call) error{"GET": rt.get, "POST": rt.post, "DELETE": rt.delete} {
			if handler != nil {
				served = append(served, method+" "+path)
			}
		}
	}
	for path, item := range specOf(t).Paths.Map() {
		for method := range item.Operations() {
			specified = append(specified, method+" "+path)
		}
	}
	sameNames(t, "routes", served, specified)
}

func TestOpenAPIListsEveryResponseField(t *testing.T) {
	type scores struct {
		api.Scores
		ByRank      map[string]map[string]int `json:"scores"`
		Frequencies []int                     `json:"frequencies"`
	}
	for name, value := range map[string]any{
		"Status": api.Status{}, "Starting": api.Starting{}, "Readiness": api.Readiness{}, "Worker": api.Worker{}, "Member": api.Member{},
		"Shards": api.Shards{}, "Snapshot": api.Snapshot{}, "Explanation": api.Explanation{}, "Scores": scores{}, "Drain": api.Drain{},
		"Routing": api.Routing{}, "RouterReport": api.RouterReport{}, "WorkerChanges": api.WorkerChanges{},
		"ExploreRequest": api.ExploreRequest{}, "Exploration": api.Exploration{}, "Misses": api.Misses{},
	} {
		compareWithSchema(t, name, reflect.TypeOf(value), specOf(t).Components.Schemas[name].Value)
	}
}

func compareWithSchema(t *testing.T, path string, typ reflect.Type, schema *openapi3.Schema) {
	want := openapi3.TypeInteger
	switch typ.Kind() {
	case reflect.Pointer:
		compareWithSchema(t, path, typ.Elem(), schema)
		return
	case reflect.String:
		want = openapi3.TypeString
	case reflect.Bool:
		want = openapi3.TypeBoolean
	case reflect.Float64:
		want = openapi3.TypeNumber
	case reflect.Slice:
		want = openapi3.TypeArray
	case reflect.Map, reflect.Struct:
		want = openapi3.TypeObject
	}
	switch {
	case typ == reflect.TypeFor[api.ID](), typ == reflect.TypeFor[json.RawMessage]():
	case !schema.Type.Is(want):
		t.Errorf("%s is of type %s, but openapi.yaml has %v", path, want, schema.Type)
	case typ.Kind() == reflect.Slice:
		compareWithSchema(t, path, typ.Elem(), schema.Items.Value)
	case typ.Kind() == reflect.Map:
		compareWithSchema(t, path, typ.Elem(), schema.AdditionalProperties.Schema.Value)
	case typ.Kind() == reflect.Struct:
		var names []string
		for _, f := range reflect.VisibleFields(typ) {
			name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			if name == "" {
				continue
			}
			names = append(names, name)
			if property := schema.Properties[name]; property != nil {
				compareWithSchema(t, fmt.Sprint(path, ".", name), f.Type, property.Value)
			}
		}
		sameNames(t, path, names, slices.Collect(maps.Keys(schema.Properties)))
	}
}

func sameNames(t *testing.T, what string, server, spec []string) {
	t.Helper()
	for _, name := range server {
		if !slices.Contains(spec, name) {
			t.Errorf("%s: add %q to docs/openapi.yaml", what, name)
		}
	}
	for _, name := range spec {
		if !slices.Contains(server, name) {
			t.Errorf("%s: docs/openapi.yaml has %q, but the server does not", what, name)
		}
	}
}
