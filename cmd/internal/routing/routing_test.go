package routing

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

func mustParse(t *testing.T, body string) fields {
	t.Helper()
	f, err := parseFields([]byte(body))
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
		tokens, err := f.prompt(CompletionsPath, unlimited)
		text := ""
		if tokens == nil && err == nil {
			text = mustParse(t, strings.Join(f.tokenizeBody(CompletionsPath, "m", false, false), ""))["prompt"].Raw
		}
		if got := cmp.Or(text, fmt.Sprint(tokens)); got != want || (err != nil) != (want == "[]") {
			t.Errorf("%s: %s, %v; want %s", prompt, got, err, want)
		}
	}
}

func TestTokenizeBodyMatchesTheChatRoute(t *testing.T) {
	f := mustParse(t, `{"stream":true, "thinking":{}, "task":"t", "add_generation_prompt":true, "messages": [ {"reasoning_content":"r" } ,7,{"reasoning_content":"old","reasoning":"new"}]}`)
	for sglang, want := range map[bool]string{
		false: `{"model":"m","messages":[ {"reasoning_content":"r" ,"reasoning":"r"} ,7,{"reasoning_content":"old","reasoning":"new"}],"add_generation_prompt":true}`,
		true:  `{"model":"m","messages":[ {"reasoning_content":"r" } ,7,{"reasoning_content":"old","reasoning":"new"}],"thinking":{},"task":"t"}`,
	} {
		if got := strings.Join(f.tokenizeBody(ChatPath, "m", sglang, false), ""); got != want {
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
		if f := mustParse(t, body); fmt.Sprintf("%s %v", f.inferPath(), f.hasMedia()) != want {
			t.Errorf("%s: %q, media %v; want %s", body, f.inferPath(), f.hasMedia(), want)
		}
	}
}

// Whatever a client sends, a tokenizer receives valid JSON.
func FuzzTokenizerBodies(f *testing.F) {
	f.Add(`{"messages":[{"reasoning_content":"a"}, {"content":[{"type":"x"}]}],"prompt":["p"],"a\"b":1}`, "m")
	f.Fuzz(func(t *testing.T, body, model string) {
		parsed, err := parseFields([]byte(body))
		if err != nil {
			return
		}
		parsed.hasMedia()
		parsed.truncate([]uint32{1, 2, 3}, 2)
		bodies := [][]string{parsed.renderBody(model), parsed.tokenizeBody(ChatPath, model, false, false)}
		if tokens, err := parsed.prompt(CompletionsPath, unlimited); tokens == nil && err == nil {
			bodies = append(bodies, parsed.tokenizeBody(CompletionsPath, model, false, false))
		}
		for _, parts := range bodies {
			if text := strings.Join(parts, ""); !json.Valid([]byte(text)) {
				t.Fatalf("%s became %s", body, text)
			}
		}
	})
}

func TestEjectionsGrowAndAreForgiven(t *testing.T) {
	var h health
	var now time.Duration
	var got []time.Duration
	for range 7 {
		delay := h.eject(now, time.Second, reasonErrors, nil)
		now += delay
		h.restore(now)
		got = append(got, delay/time.Second)
	}
	got = append(got, h.eject(now+2*forgiveAfter, time.Second, reasonProbe, nil)/time.Second)
	if want := []time.Duration{2, 4, 8, 16, 32, 64, 64, 2}; !slices.Equal(got, want) {
		t.Errorf("delays %d, want %d", got, want)
	}
}

func TestRefusalsPaceWithoutEjecting(t *testing.T) {
	var h health
	for range 50 {
		h.refused(0, false)
	}
	if h.standing(minHold-1) != paced || h.standing(minHold) != inService {
		t.Errorf("after one burst: %+v", h)
	}
	for range 100 {
		h.refused(0, true)
	}
	if h.standing(maxHold-1) != paced || h.standing(maxHold) != inService {
		t.Errorf("after many trials: %+v", h)
	}
	if h.booked(maxHold); h.standing(maxHold) != paced {
		t.Error("a second request may join the trial")
	}
	if h.succeeded(); h != (health{}) {
		t.Errorf("after a success: %+v", h)
	}
}
