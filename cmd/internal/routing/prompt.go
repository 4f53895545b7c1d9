package routing

import (
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"strings"
	"unsafe"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/router"
)

// The paths whose requests have a prompt.
const (
	ChatPath        = "/v1/chat/completions"
	CompletionsPath = "/v1/completions"
	ResponsesPath   = "/v1/responses"
	MessagesPath    = "/v1/messages"
)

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

// prompt returns the token IDs of a request that has them. Otherwise it returns nil if the
// request has a single prompt of text.
func (f fields) prompt(path string) ([]uint32, error) {
	switch path {
	case ChatPath:
		if tokens := tokenIDs(f["input_ids"]); tokens != nil { // SGLang
			return tokens, nil
		}
		return nil, nil
	case ResponsesPath, MessagesPath:
		return nil, nil
	case CompletionsPath:
		if tokens := tokenIDs(f["prompt"]); tokens != nil {
			return tokens, nil
		}
		prompt := singlePrompt(f["prompt"])
		if tokens := tokenIDs(prompt); tokens != nil || prompt.Type == gjson.String {
			return tokens, nil
		}
	}
	return nil, errNoPrompt
}

// singlePrompt unwraps a batch of one.
func singlePrompt(prompt gjson.Result) gjson.Result {
	if prompt.IsArray() && !prompt.Get("1").Exists() {
		return prompt.Get("0")
	}
	return prompt
}

func tokenIDs(value gjson.Result) []uint32 {
	if !value.IsArray() {
		return nil
	}
	tokens, err := router.ParseTokens([]byte(value.Raw))
	if err != nil || len(tokens) == 0 {
		return nil
	}
	return tokens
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

// tokenizeBody returns the request for /tokenize that yields the tokens of the chat or
// completions route.
func (f fields) tokenizeBody(path, model string, sglang, withoutTools bool) []string {
	o, names := newObject(model), chatFields
	if path == CompletionsPath {
		o, names = o.with("prompt", singlePrompt(f["prompt"]).Raw), []string{"add_special_tokens"}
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

// hasMedia reports whether a chat has an image, a video or audio.
func (f fields) hasMedia() (found bool) {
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

// truncate applies vLLM's truncate_prompt_tokens, which keeps the end of a prompt by default.
// A negative value stands for the model's context less the output.
func (f fields) truncate(tokens []uint32, contextTokens int) []uint32 {
	keep := f["truncate_prompt_tokens"].Int()
	if keep < 0 {
		output := f["max_completion_tokens"]
		if output.Type == gjson.Null {
			output = f["max_tokens"]
		}
		keep = int64(contextTokens) - output.Int()
	}
	switch {
	case keep <= 0 || keep >= int64(len(tokens)):
		return tokens
	case f["truncation_side"].Str == "right":
		return tokens[:keep]
	}
	return tokens[len(tokens)-int(keep):]
}
