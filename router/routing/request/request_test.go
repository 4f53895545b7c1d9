package request

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
)

func mustParse(t *testing.T, body string) Fields {
	t.Helper()
	f, err := Parse([]byte(body))
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func TestCompletionPrompts(t *testing.T) {
	for prompt, want := range map[string]string{
		`[1,2]`: "[1 2]", `[[1,2]]`: "[1 2]", `"a"`: `"a"`, `["a"]`: `"a"`, `["a","b"]`: "[]", `[[1],[2]]`: "[]", `[-1]`: "[]", `[]`: "[]", `null`: "[]",
	} {
		f := mustParse(t, `{"prompt":`+prompt+`}`)
		tokens, err := f.Prompt(CompletionsPath, unlimited)
		text := ""
		if tokens == nil && err == nil {
			text = mustParse(t, strings.Join(f.TokenizeBody(CompletionsPath, "m", VLLM, false), ""))["prompt"].Raw
		}
		if got := cmp.Or(text, fmt.Sprint(tokens)); got != want || (err != nil) != (want == "[]") {
			t.Errorf("%s: %s, %v; want %s", prompt, got, err, want)
		}
	}
}

func TestTokenizeBodyMatchesTheChatRoute(t *testing.T) {
	f := mustParse(t, `{"stream":true, "thinking":{}, "task":"t", "add_generation_prompt":true, "messages": [ {"reasoning_content":"r" } ,7,{"reasoning_content":"old","reasoning":"new"}]}`)
	for d, want := range map[Dialect]string{
		VLLM:   `{"model":"m","messages":[ {"reasoning_content":"r" ,"reasoning":"r"} ,7,{"reasoning_content":"old","reasoning":"new"}],"add_generation_prompt":true}`,
		SGLang: `{"model":"m","messages":[ {"reasoning_content":"r" } ,7,{"reasoning_content":"old","reasoning":"new"}],"thinking":{},"task":"t"}`,
	} {
		if got := strings.Join(f.TokenizeBody(ChatPath, "m", d, false), ""); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}

func TestMediaAndInferredPaths(t *testing.T) {
	for body, want := range map[string]string{
		`{"messages":[{"content":"image_url"}]}`:                               ChatPath + " false",
		`{"messages":[{"content":[{"type":"image_url"},{"type":"text"}]},{}]}`: ChatPath + " true",
		`{"messages":[],"system":"s"}`:                                         MessagesPath + " false",
		`{"prompt":"p"}`:                                                       CompletionsPath + " false",
		`{"input":"i"}`:                                                        ResponsesPath + " false",
		`{"input":"i","encoding_format":"base64"}`:                             " false",
	} {
		if f := mustParse(t, body); fmt.Sprintf("%s %v", f.InferPath(), f.History(ChatPath, seed, "").Media) != want {
			t.Errorf("%s: %q, media %v; want %s", body, f.InferPath(), f.History(ChatPath, seed, "").Media, want)
		}
	}
}

// Whatever a client sends, a tokenizer receives valid JSON.
func FuzzTokenizerBodies(f *testing.F) {
	f.Add(`{"messages":[{"reasoning_content":"a"}, {"content":[{"type":"x"}]}],"prompt":["p"],"a\"b":1}`, "m")
	f.Fuzz(func(t *testing.T, body, model string) {
		parsed, err := Parse([]byte(body))
		if err != nil {
			return
		}
		parsed.Truncate([]uint32{1, 2, 3}, Added{Before: 1}, 2)
		bodies := [][]string{parsed.RenderBody(model), parsed.TokenizeBody(ChatPath, model, VLLM, false)}
		if tokens, err := parsed.Prompt(CompletionsPath, unlimited); tokens == nil && err == nil {
			bodies = append(bodies, parsed.TokenizeBody(CompletionsPath, model, VLLM, false))
		}
		for _, parts := range bodies {
			if text := strings.Join(parts, ""); !json.Valid([]byte(text)) {
				t.Fatalf("%s became %s", body, text)
			}
		}
	})
}
