package request

import (
	"encoding/json"
	"testing"
	"unicode/utf8"
)

// FuzzShortCallIDs checks that any messages stay valid JSON, and that an ID keeps its last characters.
func FuzzShortCallIDs(f *testing.F) {
	f.Add("call_0123456789abcdef", `{"tool_call_id":1}`)
	f.Add("😀😀😀😀😀😀😀😀😀😀😀\"", `{"role":"assistant","tool_calls":[1,{"id":"0123456789"}]}`)
	f.Add("123456789", `"tool_call_id"`)
	f.Fuzz(func(t *testing.T, id, other string) {
		whole, err := Parse([]byte(`{"messages": [ {"tool_call_id":` + quote(id) + `},` + other + `]}`))
		if err != nil || !json.Valid([]byte(other)) || !utf8.ValidString(id) {
			return
		}
		short := whole.WithShortCallIDs(func(int) bool { return true })
		if short == nil {
			short = whole
		}
		characters := []rune(id)
		want := string(characters[max(len(characters)-callIDLength, 0):])
		if messages := short["messages"]; !json.Valid([]byte(messages.Raw)) || messages.Get("0.tool_call_id").Str != want {
			t.Errorf("%q: %s", id, messages.Raw)
		}
	})
}
