package scan

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
)

func scanInChunks(body string, size int) Response {
	s := Response{WantID: true}
	for chunk := range slices.Chunk([]byte(body), size) {
		s.Write(chunk)
	}
	return s
}

func (s *Response) summary() string {
	text := []string{"pending", "announced", "refused", "served"}[s.Opening]
	if s.Events > 0 {
		text += fmt.Sprint(" output=", s.Events)
	}
	if s.Status != 0 {
		text += fmt.Sprint(" status=", s.Status)
	}
	if s.HasCached {
		text += fmt.Sprint(" cached=", s.Cached)
	}
	return strings.TrimSpace(text + " " + s.ID)
}

func eventStream(data ...string) string { return "data: " + strings.Join(data, "\n\ndata: ") + "\n\n" }

const (
	tokenEvent   = `{"choices":[{"delta":{"content":"a"},"finish_reason":null}],"usage":null}`
	roleEvent    = `{"choices":[{"delta":{"role":"assistant","content":""},"finish_reason":null}]}`
	createdEvent = `{"type":"response.created","response":{"id":"resp_1","object":"response","error":null,"metadata":{"id":"x"}}}`
)

var scannedResponses = []struct{ name, body, want string }{
	{"tool input that looks like an error", `{"type":"message","content":[{"type":"tool_use","input":{"code":503,"error":{"code":500},"finish_reason":"abort","cached_tokens":9}}]}`, "served output=1"},
	{"metadata that looks like an error", eventStream(`{"type":"response.completed","response":{"metadata":{"code":"500"},"usage":{"input_tokens_details":{"cached_tokens":7}}}}`), "served output=1 cached=7"},
	{"a code outside an error", `{"code":503}`, "served output=1"},
	{"indented JSON", "\n{\n \"usage\" : {\n  \"prompt_tokens_details\" : { \"cached_tokens\" : 32\n}}}", "served output=1 cached=32"},
	{"keep-alive comments", ": keep-alive\n\n: {\"error\":{\"code\":500}}\r\n\r\n", "pending"},
	{"an incomplete event", `data: {"error":{"code":50`, "pending"},
	{"tokens", ": keep-alive\n\n" + eventStream(tokenEvent, tokenEvent), "served output=2"},
	{"SGLang refuses a chat", eventStream(`{"error":{"object":"error","type":"SERVICE_UNAVAILABLE","code":503}}`, "[DONE]"), "refused status=503"},
	{"SGLang refuses a message", "event: message_start\n" + eventStream(`{"type":"message_start","message":{}}`, `{"type":"error","error":{"type":"overloaded_error"}}`, `{"type":"message_stop"}`), "refused status=503"},
	{"SGLang refuses a response", eventStream(createdEvent, `{"type":"response.failed","response":{"error":{"code":"server_error","message":"The request queue is full."}}}`), "refused status=503 resp_1"},
	{"SGLang refuses a generation", eventStream(`{"text":"","meta_info":{"finish_reason":{"type":"abort","status_code":503}}}`), "refused status=503"},
	{"a refusal on several lines", "data:{\"error\":\r\ndata: {\"code\":\"429\"}}\r\n\r\n", "refused status=429"},
	{"a refusal after output", eventStream(tokenEvent, `{"error":{"code":503}}`), "served output=1 status=503"},
	{"the client's error", eventStream(`{"error":{"type":"api_error","code":400}}`), "served status=400"},
	{"an unknown error", eventStream(`{"error":"no"}`), "served status=400"},
	{"a flat error", eventStream(`{"code":500,"object":"error"}`), "served status=500"},
	{"an aborted choice", eventStream(tokenEvent, `{"choices":[{"finish_reason":"stop"},{"finish_reason":"abort"}]}`), "served output=1 status=500"},
	{"a failed response", eventStream(createdEvent, `{"type":"response.failed","response":{"error":{"code":"server_error"}}}`), "served status=500 resp_1"},
	{"a stored failure", `{"id":"resp_2","object":"response","error":{"code":"server_error"}}`, "served output=1 resp_2"},
	{"an empty first chunk", eventStream(roleEvent), "announced output=1"},
	{"a token after an empty chunk", eventStream(roleEvent, tokenEvent), "served output=2"},
	{"two empty chunks", eventStream(`{"choices":[{"text":"","token_ids":[1]}]}`, `{"choices":[{"text":"","token_ids":[2]}]}`), "served output=2"},
	{"a tool call in the first chunk", eventStream(`{"choices":[{"delta":{"role":"assistant","tool_calls":[{"id":"a"}]}}]}`), "served output=1"},
	{"an empty answer", eventStream(`{"choices":[{"text":"","finish_reason":"stop"}]}`), "served output=1"},
	{"announcements", eventStream(createdEvent, `{"type":"ping"}`), "announced resp_1"},
	{"usage in the first message event", eventStream(`{"type":"message_start","message":{"usage":{"cache_read_input_tokens":3}}}`), "announced cached=3"},
	{"an event that is not JSON", eventStream(`{"a`, `{"error":{"code":500}}`), "served output=1 status=500"},
	{"audio", "RIFF\x00" + eventStream(`{"error":{"code":500}}`), "served output=1"},
}

func TestScannerReadsByStructure(t *testing.T) {
	for _, c := range scannedResponses {
		for _, size := range []int{1, 7, len(c.body)} {
			if s := scanInChunks(c.body, size); s.summary() != c.want {
				t.Errorf("%s, in chunks of %d: got %q, want %q", c.name, size, s.summary(), c.want)
			}
		}
	}
}

// Neither chunk boundaries nor what a model generates change the result.
func FuzzResponse(f *testing.F) {
	for _, c := range scannedResponses {
		f.Add(c.body, uint8(2))
	}
	f.Add(`{"error":{"code":503},"usage":{"cache_read_input_tokens":1},"id":"x"}`, uint8(0))
	f.Fuzz(func(t *testing.T, text string, size uint8) {
		if whole, split := scanInChunks(text, len(text)+1), scanInChunks(text, int(size)+1); whole.summary() != split.summary() || whole.OutputTokens() != split.OutputTokens() {
			t.Fatalf("whole: %s; in chunks: %s", whole.summary(), split.summary())
		}
		generated, err := json.Marshal(json.RawMessage(text))
		if err != nil {
			generated, _ = json.Marshal(text)
		}
		document := fmt.Sprintf(`{"content":[{"input":%s}],"id":"resp_1","usage":{"cache_read_input_tokens":5},"metadata":%[1]s}`, generated)
		for _, body := range []string{document, eventStream(document)} {
			if s := scanInChunks(body, int(size)+1); s.summary() != "served output=1 cached=5 resp_1" {
				t.Fatalf("%s: %s", body, s.summary())
			}
		}
	})
}

func BenchmarkScanner(b *testing.B) {
	chunk := []byte(eventStream(`{"id":"chatcmpl-8f2c1d0e9b7a4c36","object":"chat.completion.chunk","created":1766000000,"model":"org/model","choices":[{"index":0,"delta":{"content":" word"},"logprobs":null,"finish_reason":null}]}`))
	b.SetBytes(int64(len(chunk)))
	b.ReportAllocs()
	var s Response
	for b.Loop() {
		s.Write(chunk)
	}
}

func TestOutputTokensOfEachAPI(t *testing.T) {
	for body, want := range map[string]int{
		`{"usage":{"completion_tokens":7}}`:     7,
		`{"usage":{"output_tokens":7}}`:         7,
		`{"meta_info":{"completion_tokens":7}}`: 7,
		`{"choices":[]}`:                        0,

		eventStream(createdEvent, tokenEvent, `{"response":{"usage":{"output_tokens":7}}}`):                                   7,
		eventStream(slices.Repeat([]string{tokenEvent}, 12)...):                                                               3,
		eventStream(`{"choices":[{"text":"twelve bytes"}]}`, "[DONE]"):                                                        3,
		eventStream(`{"choices":[{"delta":{"content":null,"reasoning":"twelve bytes","reasoning_content":"twelve bytes"}}]}`): 3,
		eventStream(`{"choices":[{"delta":{"tool_calls":[{"function":{"arguments":"` + strings.Repeat("x", 400) + `"}}]}}]}`): 100,
	} {
		if s := scanInChunks(body, 5); s.OutputTokens() != want {
			t.Errorf("%s: %d tokens, want %d", body, s.OutputTokens(), want)
		}
	}
}
