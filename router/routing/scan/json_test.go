package scan

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
)

var labels = map[string]int{"a": 1, "a.b": 2, "c.[].a": 3, "[]": 4, "a.a.a.a.a.a": 5}

type record []string

func (r *record) Value(label int, kind Kind, text []byte) {
	*r = append(*r, fmt.Sprintf("%d %d %s", label, kind, text))
}

func (r *record) End() { *r = append(*r, "end") }

func scan(text []byte, size int) (r record) {
	var s JSON
	paths := NewPaths(labels)
	for chunk := range slices.Chunk(text, size) {
		s.Write(chunk, paths, &r)
	}
	return r
}

// walk finds the same values in a decoded document.
func (r *record) walk(path string, value any) {
	kind := Object
	var text []byte
	switch value.(type) {
	case map[string]any:
	case []any:
		kind = Array
	case string:
		text, _ = json.Marshal(value)
		kind = String
		text = text[1 : len(text)-1]
	default:
		kind = Literal
		text, _ = json.Marshal(value)
	}
	if label := labels[strings.TrimPrefix(path, ".")]; label != 0 {
		r.Value(label, kind, text[:min(len(text), maxValue+1)])
	}
	switch value := value.(type) {
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(value)) {
			if !strings.ContainsAny(key, ".[") {
				r.walk(path+"."+key, value[key])
			}
		}
	case []any:
		for _, element := range value {
			r.walk(path+".[]", element)
		}
	}
}

func FuzzJSON(f *testing.F) {
	for _, seed := range []string{
		`{"a":{"b":12,"x":{"b":1}},"c":[{"a":"x\"\\"},[{"a":1}],{"a":null}],"d":{"a":1},"[]":1,"a.b":1}`, `[1,"",[2],{}]`,
		`{"a":{"a":{"a":{"a":{"a":{"a":{"a":[1]}}}}},"b":true}}`, `{"a":"` + strings.Repeat("x", 300) + `"}`, `}{"a"[,"a":1 2}]]`,
		`{"a":"\\\"\\\\","c":[{"a":"\"\"\n"}]}`,
	} {
		f.Add([]byte(seed), uint8(0))
	}
	f.Fuzz(func(t *testing.T, text []byte, size uint8) {
		if whole, split := scan(text, len(text)+1), scan(text, int(size)+1); !slices.Equal(whole, split) {
			t.Fatalf("whole: %q\nin chunks: %q", whole, split)
		}
		var value any
		if json.Unmarshal(text, &value) != nil {
			return
		}
		text, _ = json.MarshalIndent(value, "", strings.Repeat(" ", int(size%2)))
		if !bytes.ContainsAny(text[:1], "{[") {
			return
		}
		var want record
		want.walk("", value)
		want.End()
		if got := scan(append(text, text...), int(size)+1); !slices.Equal(got, append(want, want...)) {
			t.Fatalf("%s\ngot  %q\nwant %q, twice", text, got, want)
		}
	})
}
