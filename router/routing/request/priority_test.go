package request

import (
	"encoding/json"
	"reflect"
	"testing"
)

// A body loses its priorities, and nothing else.
func FuzzWithoutPriority(f *testing.F) {
	f.Add(`{"priority":-1}`)
	f.Add(` {"a":{"priority":1},"pri\u006frity":[],"parameters":{"priority":2,"b":"}"},"priority":3} `)
	f.Add(`{"parameters":{}}`)
	f.Fuzz(func(t *testing.T, body string) {
		var want, got map[string]any
		capped, err := WithoutPriority([]byte(body))
		if err != nil || json.Unmarshal([]byte(body), &want) != nil {
			return
		}
		delete(want, "priority")
		if parameters, ok := want["parameters"].(map[string]any); ok {
			delete(parameters, "priority")
		}
		if err := json.Unmarshal(capped, &got); err != nil || !reflect.DeepEqual(got, want) {
			t.Fatalf("%s became %s: %v", body, capped, err)
		}
	})
}
