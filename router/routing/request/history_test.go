package request

import (
	"encoding/json"
	"fmt"
	"hash/maphash"
	"strings"
	"testing"
	"unicode/utf8"
)

var seed = maphash.MakeSeed()

func TestLaterTurnsContainTheDigestOfEarlierOnes(t *testing.T) {
	const user, more = `{"role":"user","content":"u"}`, `,{"role":"assistant","content":"r"},{"role":"user","content":"v"}]`
	const first = `"messages":[` + user + `]`
	for _, c := range []struct {
		path, first, later string
		continues          bool
	}{
		{ChatPath, first, `"stream":true,"max_tokens":9,"messages":[{"content":[{"type":"text","text":"u"}],"role":"user"}` + more, true},
		{MessagesPath, `"system":[{"text":"x-anthropic-billing-header: 1"},{"text":"s"}],"messages":[{"role":"user","content":[{"text":"u","cache_control":{}}]}]`, `"system":"s","messages":[` + user + more, true},
		{ResponsesPath, `"input":"u"`, `"input":[` + user + `,{"type":"reasoning"},{"type":"function_call"},{"type":"function_call_output","output":"o"}]`, true},
		{ChatPath, first, `"messages":[{"role":"user","content":"edited"}` + more, false},
		{ChatPath, first, `"messages":[{"role":"developer","content":"u"}` + more, false},
		{ChatPath, first + `,"tools":[{"function":{"name":"a"}}]`, `"tools":[{"function":{"name":"b"}}],"messages":[` + user + more, false},
		{ChatPath, first, `"cache_salt":"s","messages":[` + user + more, false},
		{ChatPath, first, `"chat_template_kwargs":{"enable_thinking":false},"messages":[` + user + more, false},
	} {
		before := mustParse(t, "{"+c.first+"}").History(c.path, seed, "")
		after := mustParse(t, "{"+c.later+"}").History(c.path, seed, "")
		if (after.Marks[0].Digest == before.Last().Digest) != c.continues || after.Last().Replies != 1 || c.continues && after.Previous().Bytes != before.Last().Bytes {
			t.Errorf("%s: %+v after %+v", c.later, after, before)
		}
	}
}

func TestMediaDoesNotCountAsText(t *testing.T) {
	for path, body := range map[string]string{
		ChatPath:      `{"messages":[{"content":[{"type":"image_url","image_url":{"url":"%s"}}]}]}`,
		MessagesPath:  `{"messages":[{"content":[{"type":"tool_result","content":[{"source":{"data":"%s"},"type":"image"}]}]}]}`,
		ResponsesPath: `{"input":[{"content":[{"type":"input_image","image_url":"%s"}]}]}`,
	} {
		if h := mustParse(t, fmt.Sprintf(body, strings.Repeat("A", 1e5))).History(path, seed, ""); !h.OpensWithMedia || h.Last().Bytes != mediaBytes {
			t.Errorf("%s: %+v", path, h)
		}
	}
}

// A further message changes no earlier mark.
func FuzzHistory(f *testing.F) {
	f.Add(`{"role":"user","content":[[],{"type":"image","content":[{"content":[{"content":[1]}]}]}]},7`)
	f.Add(strings.Repeat("1,", maxMarks-1) + "1")
	f.Fuzz(func(t *testing.T, messages string) {
		longer, err := Parse([]byte(`{"messages":[` + messages + `,"next"]}`))
		if err != nil || !json.Valid([]byte("["+messages+"]")) {
			return
		}
		before := mustParse(t, `{"messages":[`+messages+`]}`).History(ChatPath, seed, "")
		after := longer.History(ChatPath, seed, "")
		if n := len(after.Marks); n > maxMarks || after.Marks[n-2] != before.Last() || after.Previous().Bytes > after.Last().Bytes {
			t.Fatalf("%+v after %+v", after, before)
		}
	})
}

// BenchmarkLongChat reads a conversation of about 100,000 tokens of source code.
func BenchmarkLongChat(b *testing.B) {
	message := `{"role":"user","content":"` + strings.Repeat(`\tif err := run(ctx, \"name\"); err != nil {\n`, 90) + `"},`
	body := []byte(`{"messages":[` + strings.Repeat(message, 100) + `{}]}`)
	f, _ := Parse(body)
	b.Run("parse", func(b *testing.B) {
		for b.Loop() {
			_, _ = Parse(body)
		}
	})
	b.Run("history", func(b *testing.B) {
		for b.Loop() {
			f.History(ChatPath, seed, "")
		}
	})
}

func FuzzParseAgreesWithEncodingJSON(f *testing.F) {
	f.Add(` { "a\\" : "\\\"]" , "system":-1e3,"tools":[ {"}":[]} ,null] ,"input":"\\\\","text":true}`)
	f.Fuzz(func(t *testing.T, body string) {
		got, err := Parse([]byte(body))
		if err != nil {
			return
		}
		got.History(ChatPath, seed, "")
		got.History(ResponsesPath, seed, "")
		var want map[string]json.RawMessage
		if err := json.Unmarshal([]byte(body), &want); err != nil {
			t.Fatal(err)
		}
		for name, value := range want {
			if got[name].Raw != string(value) && !strings.ContainsRune(name, utf8.RuneError) {
				t.Fatalf("%q is %s, want %s", name, got[name].Raw, value)
			}
		}
	})
}
