package request

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/tidwall/gjson"
)

func TestTextPartsAgreeAsFarAsThePrompts(t *testing.T) {
	parts := func(tools, end string) []uint64 {
		text := `"` + strings.Repeat("x", 2*PartBytes) + strings.Repeat(end, PartBytes) + `"`
		return Fields{"tools": gjson.Parse(tools), "messages": gjson.Parse(text)}.TextParts(ChatPath, 1)
	}
	first, edited, otherTools := parts("[]", "y"), parts("[]", "z"), parts("[1]", "y")
	if len(first) != 3 || first[1] != edited[1] || first[2] == edited[2] || first[0] == otherTools[0] {
		t.Errorf("%x\n%x\n%x", first, edited, otherTools)
	}
}

func TestTextPartsDependOnlyOnWhatReachesTheTokens(t *testing.T) {
	const plain = `{"system":[{"type":"text","text":"s"}],"tools":[{"name":"f","input_schema":{"a":1,"b":2}}],"messages":[{"role":"user","content":"DOC"}]}`
	parts := func(edits ...string) []uint64 {
		body := strings.NewReplacer(edits...).Replace(plain)
		body = strings.ReplaceAll(body, "DOC", strings.Repeat(`é/😀\n`, 3000))
		body = strings.ReplaceAll(body, "ESCAPED", strings.Repeat(`\u00e9\/\ud83d\uDE00\u000a`, 3000))
		return mustParse(t, body).TextParts(MessagesPath, 1)
	}
	want := parts()
	if len(want) != 3000*len("é/😀\n")/PartBytes {
		t.Fatalf("%d parts", len(want))
	}
	for name, edits := range map[string][]string{
		"a billing block":      {`"system":[`, `"system":[{"type":"text","text":"x-anthropic-billing-header: cch=12345;"},`},
		"cache marks":          {`"text":"s"`, `"text":"s","cache_control":{"type":"ephemeral"}`, `"name"`, `"cache_control":{},"name"`},
		"a marked part":        {`"DOC"`, `[{"cache_control":{"type":"ephemeral"},"text":"DOC","type":"text"}]`},
		"a string for a part":  {`[{"type":"text","text":"s"}]`, `"s"`},
		"the order of members": {`"role":"user","content":"DOC"`, `"content":"DOC","role":"user"`, `"name":"f",`, ``, `2}`, `2},"name":"f"`},
		"escapes":              {"DOC", "ESCAPED", `"role"`, `"r\u006fle"`, `"a"`, `"\u0061"`},
		"white space":          {`:`, ` : `, `,`, ",\n"},
		"null members":         {`"role"`, `"name":null,"role"`, `"system"`, `"tool_choice":null,"system"`},
	} {
		if !slices.Equal(parts(edits...), want) {
			t.Errorf("the hashes depend on %s", name)
		}
	}
	for name, edits := range map[string][]string{
		"the system prompt":     {`"s"`, `"t"`},
		"a later role":          {`"role":"user","content":"DOC"`, `"content":"DOC","role":"tool"`},
		"the order in a schema": {`"a":1,"b":2`, `"b":2,"a":1`},
		"a null in a schema":    {`"b":2`, `"b":2,"c":null`},
	} {
		if parts(edits...)[0] == want[0] {
			t.Errorf("the hashes ignore %s", name)
		}
	}
}

// FuzzTextParts checks that any JSON can be hashed, and that escaping a text changes no hash.
func FuzzTextParts(f *testing.F) {
	for _, seed := range []string{`\`, `\u`, "a😀\"\n", `"\udc00"`, `{"content":[{"input":{"a":[]}},1]}`, "\x80"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, unit string) {
		repeats := 3*PartBytes/max(len(unit), 1) + 1
		for _, body := range []string{`{"messages":[` + strings.Repeat(unit+",", repeats) + `0]}`, `{"messages":"` + strings.Repeat(unit, repeats) + `"}`} {
			if fields, err := Parse([]byte(body)); err == nil {
				fields.TextParts(ChatPath, 1)
			}
		}
		if !utf8.ValidString(unit) || unit == "" {
			return
		}
		var escaped strings.Builder
		for _, code := range utf16.Encode([]rune(unit)) {
			fmt.Fprintf(&escaped, `\u%04x`, code)
		}
		plain, _ := json.Marshal("." + strings.Repeat(unit, repeats)) // strings always encode
		want := mustParse(t, `{"prompt":`+string(plain)+`}`).TextParts(CompletionsPath, 1)
		got := mustParse(t, `{"prompt":".`+strings.Repeat(escaped.String(), repeats)+`"}`).TextParts(CompletionsPath, 1)
		if len(want) < 3 || !slices.Equal(got, want) {
			t.Errorf("%q: %x, want %x", unit, got, want)
		}
	})
}
