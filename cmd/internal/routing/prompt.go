package routing

import (
	"encoding/json"
	"errors"
	"math"
	"slices"
	"strconv"
	"strings"
	"unsafe"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/router/tokenjson"
)

// The paths whose requests have a prompt.
const (
	ChatPath        = "/v1/chat/completions"
	CompletionsPath = "/v1/completions"
	ResponsesPath   = "/v1/responses"
	MessagesPath    = "/v1/messages"
	GeneratePath    = "/generate" // SGLang
)

func hasPrompt(path string) bool {
	return path == ChatPath || path == CompletionsPath || path == ResponsesPath || path == MessagesPath || path == GeneratePath
}

// fields is a request body. Values stay raw because the engine validates them. They share the
// body's memory, so whatever outlives routing must be a copy.
type fields map[string]gjson.Result

// maxFields bounds the map that a body can make. Engines define about a hundred fields.
const maxFields = 1024

func parseFields(body []byte) (fields, error) {
	// json.Valid also limits the nesting depth, which gjson does not.
	if !json.Valid(body) {
		return nil, json.Unmarshal(body, new(struct{})) // for the position of the fault
	}
	root := gjson.Parse(unsafe.String(unsafe.SliceData(body), len(body)))
	if !root.IsObject() && root.Type != gjson.Null {
		return nil, errors.New("it is another JSON value")
	}
	f := fields{}
	if root.IsObject() {
		root.ForEach(func(key, value gjson.Result) bool {
			f[key.Str] = value
			return len(f) <= maxFields
		})
	}
	if len(f) > maxFields {
		return nil, errors.New("it has more than " + strconv.Itoa(maxFields) + " fields")
	}
	return f, nil
}

// text returns a copy of a string field, or "" if it is absent or has another type.
func (f fields) text(name string) string { return strings.Clone(f[name].Str) }

func (f fields) hasAny(names ...string) bool {
	return slices.ContainsFunc(names, func(name string) bool { return f[name].Type != gjson.Null })
}

// inferPath names the API of a request whose gateway does not pass the path on.
func (f fields) inferPath() string {
	switch {
	case f.hasAny("messages") && f.hasAny("system", "stop_sequences", "anthropic_version"):
		return MessagesPath
	case f.hasAny("messages"):
		return ChatPath
	case f.hasAny("prompt"):
		return CompletionsPath
	case f.hasAny("input") && !f.hasAny("encoding_format", "dimensions"):
		return ResponsesPath
	}
	return ""
}

// errNoPrompt marks a request without a single prompt, such as a batch or an embedding, and
// one that its engines cannot tokenize.
var errNoPrompt = errors.New("no single prompt")

const (
	// maxTokens bounds the prompts that are scored.
	maxTokens = 1 << 20
	// tokenBytes is the memory that a token takes during routing, with its part of the index query.
	tokenBytes = 16
)

// prompt returns the token IDs of a request that has them, if reserve grants their memory.
// Otherwise it returns nil if the request has a single prompt of text.
func (f fields) prompt(path string, reserve func(bytes int) bool) ([]uint32, error) {
	switch prompt := f.plainPrompt(path); {
	case isTokenArray(prompt):
		return tokenIDs(prompt.Raw, reserve)
	case path == ChatPath || path == ResponsesPath || path == MessagesPath || prompt.Type == gjson.String:
		return nil, nil
	}
	return nil, errNoPrompt
}

// plainPrompt returns a prompt that needs no chat template. It unwraps a batch of one.
func (f fields) plainPrompt(path string) (prompt gjson.Result) {
	switch {
	case path == CompletionsPath:
		prompt = f["prompt"]
	case (path == ChatPath || path == GeneratePath) && f.hasAny("input_ids"): // SGLang
		prompt = f["input_ids"]
	case path == GeneratePath:
		prompt = f["text"]
	}
	if prompt.IsArray() && !isTokenArray(prompt) && !prompt.Get("1").Exists() {
		return prompt.Get("0")
	}
	return prompt
}

// isTokenArray looks only at the first element.
func isTokenArray(value gjson.Result) bool {
	return value.IsArray() && value.Get("0").Type == gjson.Number
}

func tokenIDs(array string, reserve func(bytes int) bool) ([]uint32, error) {
	if n := strings.Count(array, ",") + 1; n > maxTokens || !reserve(n*tokenBytes) {
		return nil, errNoPrompt
	}
	tokens, err := tokenjson.Parse(unsafe.Slice(unsafe.StringData(array), len(array)))
	if err != nil {
		return nil, errNoPrompt
	}
	return tokens, nil
}

// outputTokens returns the request's limit on its output, or 0.
func (f fields) outputTokens() int {
	for _, limit := range []gjson.Result{f["max_completion_tokens"], f["max_tokens"], f["max_output_tokens"], f["sampling_params"].Get("max_new_tokens")} {
		if limit.Type == gjson.Number {
			return int(min(max(limit.Num, 0), math.MaxInt32/2))
		}
	}
	return 0
}

// contextNeeded returns the tokens that a rank's context must hold. The prompt counts as 0 if
// it is unknown, or if the engine may cut it to fit.
func (f fields) contextNeeded(tokens []uint32) (prompt, output int) {
	if f.truncation() < 0 {
		return 0, f.outputTokens()
	}
	return len(tokens), f.outputTokens()
}

// The fields of a chat request that affect its tokens in vLLM, and in SGLang.
var (
	chatFields = []string{
		"messages", "tools", "tool_choice", "documents", "response_format", "reasoning_effort", "chat_template", "chat_template_kwargs",
		"add_generation_prompt", "continue_final_message", "add_special_tokens", "mm_processor_kwargs", "media_io_kwargs",
	}
	sglangChatFields = []string{
		"messages", "tools", "tool_choice", "response_format", "reasoning_effort", "chat_template_kwargs", "continue_final_message",
		"thinking", "reasoning", "task",
	}
)

// object builds a JSON object from parts that share the request body's memory.
type object []string

// newObject begins with the base model: a dedicated tokenizer does not know the adapters.
func newObject(model string) object { return object{`{"model":`, quote(model)} }

func (o object) with(name string, value ...string) object {
	return append(append(o, ","+quote(name)+":"), value...)
}

func (o object) end() []string { return append(o, "}") }

func quote(s string) string { return string(gjson.AppendJSONString(nil, s)) }

// renderBody returns the request for a render route.
func (f fields) renderBody(model string) []string {
	o := newObject(model)
	for name, value := range f {
		if name != "model" {
			o = o.with(name, value.Raw)
		}
	}
	return o.end()
}

// tokenizeBody returns the request for /tokenize that yields the tokens of a chat or of a
// plain prompt.
func (f fields) tokenizeBody(path, model string, sglang, withoutTools bool) []string {
	o, names := newObject(model), chatFields
	if path != ChatPath {
		o, names = o.with("prompt", f.plainPrompt(path).Raw), []string{"add_special_tokens"}
	} else if sglang {
		names = sglangChatFields
	}
	for _, name := range names {
		switch value, ok := f[name]; {
		case !ok || name == "tools" && withoutTools:
		case name == "messages" && !sglang:
			o = o.with(name, withReasoning(value)...)
		default:
			o = o.with(name, value.Raw)
		}
	}
	return o.end()
}

// maxRewrittenMessages bounds the parts of a rewritten history.
const maxRewrittenMessages = 4096

// withReasoning repeats each reasoning_content as reasoning. vLLM's chat route renames the
// field, but its /tokenize drops it.
func withReasoning(messages gjson.Result) []string {
	if !messages.IsArray() || !strings.Contains(messages.Raw, `"reasoning_content"`) {
		return []string{messages.Raw}
	}
	var parts []string
	done, rewritten := 0, 0 // bytes of messages.Raw in parts
	gjson.Parse(messages.Raw).ForEach(func(_, message gjson.Result) bool {
		if old := message.Get("reasoning_content"); message.IsObject() && old.Type != gjson.Null && message.Get("reasoning").Type == gjson.Null {
			brace := message.Index + len(message.Raw) - 1
			parts = append(parts, messages.Raw[done:brace], `,"reasoning":`, old.Raw)
			done = brace
			rewritten++
		}
		return rewritten < maxRewrittenMessages
	})
	return append(parts, messages.Raw[done:])
}

// hasMedia reports whether a request has an image, a video or audio.
func (f fields) hasMedia() (found bool) {
	if f.hasAny("image_data", "video_data", "audio_data") {
		return true
	}
	f["messages"].ForEach(func(_, message gjson.Result) bool {
		if content := message.Get("content"); content.IsArray() {
			content.ForEach(func(_, part gjson.Result) bool {
				kind := part.Get("type").Str
				found = strings.HasSuffix(kind, "_url") || strings.Contains(kind, "audio")
				return !found
			})
		}
		return !found
	})
	return found
}

// truncation returns the tokens to which vLLM cuts the prompt: 0 = all, negative = as many as fit.
func (f fields) truncation() int64 {
	if f["truncation"].Str == "auto" { // the Responses API
		return -1
	}
	return f["truncate_prompt_tokens"].Int()
}

// truncate applies vLLM's truncation. It returns errNoPrompt for a prompt that is cut on the
// left, because the tokens that remain depend on vLLM's version and on the tokenizer.
func (f fields) truncate(tokens []uint32, contextTokens int) ([]uint32, error) {
	keep := f.truncation()
	if keep < 0 {
		keep = int64(contextTokens - f.outputTokens() - 1)
	}
	switch {
	case keep <= 0 || keep >= int64(len(tokens)):
		return tokens, nil
	case f["truncation_side"].Str == "right":
		return tokens[:keep], nil
	}
	return nil, errNoPrompt
}
