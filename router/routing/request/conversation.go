package request

import (
	"strings"

	"github.com/tidwall/gjson"
	"github.com/zeebo/xxh3"
)

const (
	// maxLeadingMessages bounds the messages that one conversation key covers.
	maxLeadingMessages = 64
	// A plain prompt has no messages, so its first leadingBytes identify its conversation.
	leadingBytes = 1024
	// billingPrefix begins a text block that Claude Code changes in each request, and that vLLM drops from the
	// prompt.
	billingPrefix = "x-anthropic-billing-header"
)

// Conversation returns a key that all turns of a conversation share, or 0 if the request is not part of one. The
// key comes from the session ID, or else from the opening messages. Routers of different versions must compute the
// same key.
func (f Fields) Conversation(path, session string) uint64 {
	d := digest{Hasher: xxh3.New()}
	switch {
	case !HasPrompt(path):
		return 0
	case session != "":
		return xxh3.HashString(session+f.Salt()) | 1
	case path == MessagesPath:
		d.content(f["system"].Raw)
		d.messages(f["messages"].Raw)
	case path == ResponsesPath:
		d.content(f["instructions"].Raw)
		d.messages(f["input"].Raw)
	case path == ChatPath && !f.HasAny("input_ids"):
		d.messages(f["messages"].Raw)
	default:
		prompt := f.plainPrompt(path)
		if prompt.Type == gjson.String {
			prompt.Raw = prompt.Str
		} else if !isTokenArray(prompt) {
			return 0
		}
		d.text(prompt.Raw[:min(len(prompt.Raw), leadingBytes)])
	}
	if d.bytes == 0 {
		return 0
	}
	d.text(f.Salt())
	return d.Sum64() | 1
}

// digest hashes the content of a prompt, and ignores how the JSON writes it. Between turns, clients turn strings
// into lists of parts, and move their cache_control marks.
type digest struct {
	*xxh3.Hasher
	bytes int
}

func (d *digest) text(s string) {
	n, _ := d.WriteString(s) // never fails
	d.bytes += n
}

// messages adds the messages before the model's first reply. These make up the first turn, and every later turn
// begins with them.
func (d *digest) messages(list string) {
	if !strings.HasPrefix(list, "[") {
		d.content(list)
		return
	}
	count := 0
	sawUser := false
	for _, message := range items(list) {
		role := textOf(memberOf(message, "role"))
		isInput := role == "user" || role == "system" || role == "developer"
		if sawUser && !isInput || count == maxLeadingMessages {
			return
		}
		sawUser = sawUser || role == "user"
		d.content(memberOf(message, "content"))
		count++
	}
}

func (d *digest) content(content string) {
	if !strings.HasPrefix(content, "[") {
		d.text(textOf(content))
		return
	}
	for _, part := range items(content) {
		d.part(part)
	}
}

func (d *digest) part(part string) {
	if part[0] != '{' && part[0] != '[' {
		d.text(textOf(part))
		return
	}
	if strings.HasPrefix(memberOf(part, "text"), `"`+billingPrefix) {
		return
	}
	for name, value := range items(part) {
		switch {
		case name == "type" || name == "cache_control":
		case value[0] == '{': // an image or a document
			d.text(value)
		default:
			d.text(textOf(value))
		}
	}
}
