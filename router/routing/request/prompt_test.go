package request

import (
	"fmt"
	"strings"
	"testing"
)

func unlimited(int) bool { return true }

func TestTruncatedPromptsAreExactOrNotScored(t *testing.T) {
	for members, want := range map[string]string{
		`"truncate_prompt_tokens":null`:                                        "[1 2 3 4]",
		`"truncate_prompt_tokens":4`:                                           "[1 2 3 4]",
		`"truncate_prompt_tokens":3`:                                           "[2 3 4]",
		`"truncate_prompt_tokens":3,"truncation_side":"left"`:                  "[2 3 4]",
		`"truncate_prompt_tokens":3,"truncation_side":"right"`:                 "[1 2 3]",
		`"truncate_prompt_tokens":-1,"max_tokens":5`:                           "[1 2 3 4]",
		`"truncate_prompt_tokens":-1,"max_tokens":6`:                           "[]",
		`"truncate_prompt_tokens":-1,"max_tokens":7,"truncation_side":"right"`: "[1 2]",
	} {
		if got, err := mustParse(t, "{"+members+"}").Truncate([]uint32{1, 2, 3, 4}, Added{}, 10); fmt.Sprint(got) != want || (err == ErrNoPrompt) != (want == "[]") {
			t.Errorf("%s: %v, %v; want %s", members, got, err, want)
		}
	}
}

func TestContextNeeded(t *testing.T) {
	for members, want := range map[string][2]int{
		`"max_tokens":null`: {3, 0}, `"max_tokens":-5`: {3, 0}, `"max_tokens":1e30`: {3, 1<<30 - 1}, `"max_tokens":7,"max_completion_tokens":9`: {3, 9},
		`"max_output_tokens":9,"truncation":"auto"`: {0, 9}, `"truncate_prompt_tokens":-1`: {0, 0}, `"sampling_params":{"max_new_tokens":8}`: {3, 8},
	} {
		if prompt, output := mustParse(t, "{"+members+"}").ContextNeeded([]uint32{1, 2, 3}); [2]int{prompt, output} != want {
			t.Errorf("%s: %d and %d, want %v", members, prompt, output, want)
		}
	}
}

func TestTokenArraysNeedMemory(t *testing.T) {
	reserved := 0
	deny := func(bytes int) bool { reserved += bytes; return false }
	if tokens, err := mustParse(t, `{"input_ids":[1,2,3]}`).Prompt(GeneratePath, deny); err != ErrNoPrompt || reserved != 3*tokenBytes {
		t.Errorf("without memory: %v, %v, after asking for %d bytes", tokens, err, reserved)
	}
	if tokens, err := mustParse(t, `{"prompt":[`+strings.Repeat("1,", maxTokens)+`1]}`).Prompt(CompletionsPath, unlimited); err != ErrNoPrompt {
		t.Errorf("beyond the limit: %d tokens, %v", len(tokens), err)
	}
}

func TestTurnsOfAConversationShareAKey(t *testing.T) {
	long := strings.Repeat("12,", leadingBytes)
	conversations := []struct {
		path  string
		turns []string
	}{
		{ChatPath, []string{
			`"messages":[{"role":"system","content":"s"},{"role":"user","content":"é"}]`,
			`"stream":true, "messages":[{"content":"s","role":"system"},{"role":"user","content":[{"type":"text","text":"\u00e9"}]},{"role":"assistant","content":"r"},{"role":"user","content":"v"}]`,
		}},
		{ChatPath, []string{`"messages":[{"role":"system","content":"s"},{"role":"user","content":"é"}],"cache_salt":"tenant"`}},
		{ChatPath, []string{`"messages":[{"role":"system","content":"s"},{"role":"user","content":"é"},{"role":"user","content":"the task"}]`}},
		{ChatPath, []string{`"messages":[{"role":"assistant","content":"Welcome"},{"role":"user","content":"1"}]`}},
		{ChatPath, []string{`"messages":[{"role":"assistant","content":"Welcome"},{"role":"user","content":"2"}]`}},
		{ChatPath, []string{`"messages":[{"role":"user","content":[{"type":"image_url","image_url":{"url":"1"}}]}]`}},
		{ChatPath, []string{`"messages":[{"role":"user","content":[{"type":"image_url","image_url":{"url":"2"}}]}]`}},
		{MessagesPath, []string{
			`"system":[{"type":"text","text":"x-anthropic-billing-header: cch=1"},{"type":"text","text":"t"}],"messages":[{"role":"user","content":[{"type":"text","text":"u","cache_control":{"type":"ephemeral"}}]}]`,
			`"system":[{"type":"text","text":"x-anthropic-billing-header: cch=2"},{"type":"text","text":"t"}],"messages":[{"role":"user","content":"u"},{"role":"assistant","content":"r"}]`,
		}},
		{MessagesPath, []string{`"system":"other","messages":[{"role":"user","content":"u"}]`}},
		{ResponsesPath, []string{
			`"instructions":"i","input":"u"`,
			`"instructions":"i","input":[{"role":"user","content":[{"type":"input_text","text":"u"}]},{"type":"function_call"},{"role":"user","content":"v"}]`,
		}},
		{CompletionsPath, []string{`"prompt":"` + long + `"`, `"prompt":["` + long + ` and more"]`}},
		{GeneratePath, []string{`"input_ids":[` + long + `1]`, `"input_ids":[[` + long + `2,3]]`}},
	}
	seen := map[uint64]bool{0: true}
	for _, c := range conversations {
		key := mustParse(t, "{"+c.turns[0]+"}").Conversation(c.path, "")
		if seen[key] {
			t.Errorf("%.200s has no key of its own", c.turns[0])
		}
		seen[key] = true
		for _, turn := range c.turns[1:] {
			if mustParse(t, "{"+turn+"}").Conversation(c.path, "") != key {
				t.Errorf("%.200s has another key than its first turn", turn)
			}
		}
	}
	empty := mustParse(t, `{"messages":[],"prompt":["a","b"]}`)
	chat := mustParse(t, "{"+conversations[0].turns[0]+"}")
	if empty.Conversation(ChatPath, "") != 0 || empty.Conversation(CompletionsPath, "") != 0 || chat.Conversation("", "session") != 0 {
		t.Error("a request without a single prompt has a key")
	}
	if key := chat.Conversation(ChatPath, "1"); key != empty.Conversation(MessagesPath, "1") || key == chat.Conversation(ChatPath, "2") {
		t.Error("the session does not decide the key")
	}
	// During an upgrade, replicas of two versions must agree.
	if key := chat.Conversation(ChatPath, ""); key != 0xb358a6b258cab353 {
		t.Errorf("the key changed to %#x", key)
	}
	var sum uint64
	for key := range seen {
		sum += key
	}
	odd := mustParse(t, `{"messages":[7, {"content":["a\n", ["b"], {"typ\u0065":"c", "n":1, "text":"\ud83d\ude00\"" } ], "role":"us\u0065r"}]}`)
	if sum += odd.Conversation(ChatPath, ""); sum != 0x195446c42e91f2bf {
		t.Errorf("the sum of the keys changed to %#x", sum)
	}
}

func FuzzConversation(f *testing.F) {
	f.Add(`{"system":[{"text":1}],"messages":[7,{"role":"user","content":[[],{"a":{}}]}],"input":{},"prompt":[[1]],"text":"t"}`)
	f.Fuzz(func(t *testing.T, body string) {
		parsed, err := Parse([]byte(body))
		if err != nil {
			return
		}
		for _, path := range []string{ChatPath, CompletionsPath, ResponsesPath, MessagesPath, GeneratePath} {
			parsed.Conversation(path, "")
			tokens, err := parsed.Prompt(path, unlimited)
			if prompt, output := parsed.ContextNeeded(tokens); prompt < 0 || output < 0 || err == nil && tokens != nil && len(tokens) == 0 {
				t.Fatalf("%s: tokens %v, context %d and %d", path, tokens, prompt, output)
			}
		}
	})
}
