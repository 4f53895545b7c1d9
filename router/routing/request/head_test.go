package request

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"
)

func headOf(t *testing.T, path, body string, keep int) (f, head Fields) {
	t.Helper()
	f, err := Parse([]byte(body))
	if err != nil {
		t.Fatal(err)
	}
	head, omitted := f.Head(path, keep, 1, func(int) bool { return true })
	if name := f.textField(path); head != nil && len(f[name].Raw)-len(head[name].Raw) != omitted {
		t.Errorf("%d bytes are said to be omitted of %s", omitted, body)
	}
	return f, head
}

func TestHeadShortensOnlyTexts(t *testing.T) {
	x := func(n int) string { return strings.Repeat("x", n) }
	// L is a long text, C that text cut at the end of the head, and S one after the head.
	for _, c := range []struct{ path, field, value, want string }{
		{CompletionsPath, "prompt", `"L"`, `"C"`},
		{CompletionsPath, "prompt", `["L"]`, `["C"]`},
		{CompletionsPath, "prompt", `[1,2,3]`, ``},
		{GeneratePath, "text", `"L"`, `"C"`},
		{ResponsesPath, "input", `"L"`, `"C"`},
		{ResponsesPath, "input", `[{"role":"user","content":"L"},{"arguments":"L"},{"output":"L"}]`, `[{"role":"user","content":"C"},{"arguments":"L"},{"output":"S"}]`},
		{ChatPath, "messages", `[{"content":"L","role":"assistant"},{"role":"assistant","reasoning":"L"}]`, `[{"content":"L","role":"assistant"},{"role":"assistant","reasoning":"S"}]`},
		{ChatPath, "messages", `[{"role":"tool","content":"{L}"}]`, ``},
		{ChatPath, "messages", `[{"role":"tool","content":"L"},{"role":"system","content":"hi"}]`, `[{"role":"tool","content":"C"},{"role":"system","content":"hi"}]`},
		{MessagesPath, "messages", `[{"role":"user","content":[{"content":[{"text":"L"}]},{"input":{"text":"L"}}]}]`, `[{"role":"user","content":[{"content":[{"text":"C"}]},{"input":{"text":"L"}}]}]`},
	} {
		const keep = 200
		value := strings.ReplaceAll(c.value, "L", x(1000))
		cut := x(keep-strings.Index(c.want, "C")) + marker + x(edgeBytes)
		want := strings.NewReplacer("L", x(1000), "C", cut, "S", x(edgeBytes)+marker+x(edgeBytes)).Replace(c.want)
		f, head := headOf(t, c.path, fmt.Sprintf(`{"tools":[{"text":%q}],%q:%s}`, x(1000), c.field, value), keep)
		if head[c.field].Raw != want || head != nil && head["tools"].Raw != f["tools"].Raw || f[c.field].Raw != value {
			t.Errorf("%s %s: %s", c.path, c.value, head[c.field].Raw)
		}
	}
}

// FuzzHead checks that a head is valid JSON, whose text begins and ends like the prompt's.
func FuzzHead(f *testing.F) {
	for _, unit := range []string{`\\`, `\\u`, `\"\n`, `\ud83d\uDE00`, `é😀`, `\u4e16\\`, `\\\u0041`} {
		for keep := range uint8(14) {
			f.Add(unit, 40+keep)
		}
	}
	f.Fuzz(func(t *testing.T, unit string, keep uint8) {
		body := `{"prompt":"` + strings.Repeat(unit, 200) + `"}`
		if _, err := Parse([]byte(body)); err != nil || !utf8.ValidString(body) {
			return
		}
		whole, head := headOf(t, CompletionsPath, body, int(keep))
		var text, short string
		if head == nil || json.Unmarshal([]byte(whole["prompt"].Raw), &text) != nil || strings.Contains(text, " a") {
			return
		}
		err := json.Unmarshal([]byte(head["prompt"].Raw), &short)
		before, after, found := strings.Cut(short, marker)
		if err != nil || !found || !strings.HasPrefix(text, before) || !strings.HasSuffix(text, after) {
			t.Errorf("%v: %s", err, head["prompt"].Raw)
		}
	})
}

func TestEscapesDoNotShortenAHead(t *testing.T) {
	_, head := headOf(t, CompletionsPath, `{"prompt":"`+strings.Repeat(`\u0436`, 5000)+`"}`, 2000)
	if kept := strings.Index(head["prompt"].Str, marker); kept < 1900 || kept > 2000 {
		t.Errorf("it has %d bytes", kept)
	}
}

func TestMarkerIsFoundInAnyVocabulary(t *testing.T) {
	tokens := []uint32{5, 5, 5, 5, 5, 5, 5, 5, 5, 5, 5, 6}
	before := slices.Clone(tokens)
	if got := BeforeMarker(tokens); got != nil {
		t.Errorf("found after %v", got)
	}
	for _, word := range strings.Fields(marker + marker) {
		tokens = append(tokens, uint32(word[0]))
	}
	if got := BeforeMarker(tokens); !slices.Equal(got, before) {
		t.Errorf("found after %v", got)
	}
}
