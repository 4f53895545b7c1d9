package request

import (
	"strings"

	"github.com/tidwall/gjson"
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

// maxRewrittenMessages bounds the parts of a rewritten history.
const maxRewrittenMessages = 4096

// withReasoning repeats each reasoning_content as reasoning. vLLM's chat route renames the
// field, but its /tokenize drops it.
func withReasoning(messages gjson.Result) []string {
	if !messages.IsArray() || !strings.Contains(messages.Raw, `"reasoning_content"`) {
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
