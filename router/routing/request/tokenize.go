package request

import (
	"maps"
	"strings"
	"unicode/utf8"

	"github.com/tidwall/gjson"
)

// object builds a JSON object from parts that share the request body's memory.
type object []string

// newObject begins a request with the name of the base model, because a dedicated tokenizer does not know the
// adapters.
func newObject(model string) object { return object{`{"model":`, quote(model)} }

func (o object) with(name string, value ...string) object {
	return append(append(o, ","+quote(name)+":"), value...)
}

func (o object) end() []string { return append(o, "}") }

func quote(s string) string { return string(gjson.AppendJSONString(nil, s)) }

// RenderBody returns the request for a render route.
func (f Fields) RenderBody(model string) []string {
	o := newObject(model)
	for name, value := range f {
		if name != "model" {
			o = o.with(name, value.Raw)
		}
	}
	return o.end()
}

// TokenizeBody returns the request for /tokenize that yields the tokens of a chat or of a
// plain prompt.
func (f Fields) TokenizeBody(path, model string, d Dialect, withoutTools bool) []string {
	o := newObject(model)
	names := d.ChatFields()
	if path != ChatPath {
		o = o.with("prompt", f.plainPrompt(path).Raw)
		names = []string{"add_special_tokens"}
	}
	for _, name := range names {
		switch value, ok := f[name]; {
		case !ok || name == "tools" && withoutTools:
		case name == "messages" && d.Has(RenamesReasoning):
			o = o.with(name, withReasoning(value)...)
		default:
			o = o.with(name, value.Raw)
		}
	}
	return o.end()
}

// An inference route gives its renderer more than /tokenize does. These fields of vLLM 0.36 and SGLang 1.0 can
// therefore make the engine's tokens differ from those of /tokenize:
//
//	field                                        effect                               see
//	prompt_embeds, input_embeds                  replaces the prompt                  ReplacesPrompt
//	kv_transfer_params.prompt_token_ids          the same, if the engine allows it    ReplacesPrompt
//	session_params, in /generate                 continues the session's tokens       ReplacesPrompt
//	suffix                                       puts a token before the prompt       HasSuffix
//	tool_choice, parallel_tool_calls (vLLM)      some models print or apply them      ToolChoice
//	reasoning_effort, documents (before 0.35)    options of the template              HasTemplateOptions
//	response_format (before 0.34)                some models print it                 HasResponseFormat
//	reasoning_content (vLLM)                     is renamed                           withReasoning
//	the IDs of tool calls (vLLM)                 are shortened for Mistral's models   WithShortCallIDs
//	truncate_prompt_tokens (vLLM)                cuts the prompt                      Truncate

// ReplacesPrompt reports whether the engine may compute other input than the request's text or token IDs.
func (f Fields) ReplacesPrompt(path string) bool {
	switch {
	case f["kv_transfer_params"].Get("prompt_token_ids").Type != gjson.Null:
		return true
	case path == CompletionsPath:
		return f.HasAny("prompt_embeds")
	case path == GeneratePath:
		return f.HasAny("input_embeds", "session_params")
	}
	return false
}

// HasSuffix reports whether a completion fills in the middle of a text. vLLM does so even before an empty suffix.
func (f Fields) HasSuffix(path string, d Dialect) bool {
	return path == CompletionsPath && f.HasAny("suffix") && (f["suffix"].Str != "" || d.Has(TokenizeOmitsOptions))
}

// HasTemplateOptions reports whether a chat has fields that vLLM's chat route makes options of the template.
func (f Fields) HasTemplateOptions() bool { return f.HasAny("reasoning_effort", "documents") }

// HasResponseFormat reports whether a chat asks for structured output.
func (f Fields) HasResponseFormat() bool { return f.HasAny("response_format") }

// ToolChoice says how a chat lets the model use its tools, in the format of the Messages API.
type ToolChoice struct {
	Type    string `json:"type"` // auto, none, any or tool
	OneCall bool   `json:"disable_parallel_tool_use,omitempty"`
	Name    string `json:"name,omitempty"` // of the tool, for the type tool
}

// AutoToolChoice is the default, which /tokenize assumes.
var AutoToolChoice = ToolChoice{Type: "auto"}

// ToolChoice returns the chat's choice, without the name of a tool.
func (f Fields) ToolChoice() ToolChoice {
	choice := AutoToolChoice
	if !f["tools"].Get("0").Exists() {
		return choice
	}
	switch asked := f["tool_choice"]; {
	case asked.Str == "none":
		choice.Type = "none"
	case asked.Str == "required":
		choice.Type = "any"
	case asked.IsObject():
		choice.Type = "tool"
	}
	choice.OneCall = f["parallel_tool_calls"].Type == gjson.False
	return choice
}

// callIDLength is the number of characters that Mistral's tokenizers demand of a tool call's ID.
const callIDLength = 9

// WithShortCallIDs returns the chat with each tool call's ID cut to its last characters, as vLLM's chat route does
// for Mistral's tokenizers. It returns nil if no ID is too long, or if reserve refuses the memory.
func (f Fields) WithShortCallIDs(reserve func(bytes int) bool) Fields {
	messages := f["messages"]
	if !messages.IsArray() || !strings.Contains(messages.Raw, `"tool_call`) || !reserve(len(messages.Raw)) {
		return nil
	}
	var short strings.Builder
	done := 0 // bytes of messages.Raw in short
	shorten := func(id gjson.Result) {
		characters := []rune(id.Str[max(len(id.Str)-utf8.UTFMax*(callIDLength+1), 0):])
		if len(characters) > callIDLength {
			short.WriteString(messages.Raw[done:id.Index])
			short.WriteString(quote(string(characters[len(characters)-callIDLength:])))
			done = id.Index + len(id.Raw)
		}
	}
	gjson.Parse(messages.Raw).ForEach(func(_, message gjson.Result) bool {
		if message.Get("role").Str != "assistant" {
			shorten(message.Get("tool_call_id"))
		} else if calls := message.Get("tool_calls"); calls.IsArray() {
			calls.ForEach(func(_, call gjson.Result) bool {
				shorten(call.Get("id"))
				return true
			})
		}
		return true
	})
	if done == 0 {
		return nil
	}
	short.WriteString(messages.Raw[done:])
	f = maps.Clone(f)
	f["messages"] = gjson.Parse(short.String())
	return f
}

// maxRewrittenMessages bounds the parts of a rewritten history.
const maxRewrittenMessages = 4096

// withReasoning copies each message's reasoning_content into a field named reasoning. vLLM's chat route renames
// the field in the same way, but its /tokenize would drop it.
func withReasoning(messages gjson.Result) []string {
	// A search for the whole quoted name is many times slower, because its first byte is so frequent.
	if !messages.IsArray() || !strings.Contains(messages.Raw, `_content"`) {
		return []string{messages.Raw}
	}
	var parts []string
	done := 0 // bytes of messages.Raw in parts
	rewritten := 0
	gjson.Parse(messages.Raw).ForEach(func(_, message gjson.Result) bool {
		old := message.Get("reasoning_content")
		if message.IsObject() && old.Type != gjson.Null && message.Get("reasoning").Type == gjson.Null {
			brace := message.Index + len(message.Raw) - 1
			parts = append(parts, messages.Raw[done:brace], `,"reasoning":`, old.Raw)
			done = brace
			rewritten++
		}
		return rewritten < maxRewrittenMessages
	})
	return append(parts, messages.Raw[done:])
}
