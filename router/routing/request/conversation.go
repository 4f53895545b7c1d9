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
		d.content(f["system"])
		d.messages(f["messages"])
	case path == ResponsesPath:
		d.content(f["instructions"])
		d.messages(f["input"])
	case path == ChatPath && !f.HasAny("input_ids"):
		d.messages(f["messages"])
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
func (d *digest) messages(list gjson.Result) {
	if !list.IsArray() {
		d.content(list)
		return
	}
	count := 0
	sawUser := false
	list.ForEach(func(_, message gjson.Result) bool {
		role := message.Get("role").Str
		isInput := role == "user" || role == "system" || role == "developer"
		if sawUser && !isInput {
			return false
		}
		sawUser = sawUser || role == "user"
		d.content(message.Get("content"))
		count++
		return count < maxLeadingMessages
	})
}

func (d *digest) content(content gjson.Result) {
	if !content.IsArray() {
		d.text(content.Str)
		return
	}
	content.ForEach(func(_, part gjson.Result) bool {
		if strings.HasPrefix(part.Get("text").Str, billingPrefix) {
			return true
		}
		part.ForEach(func(key, value gjson.Result) bool {
			switch {
			case key.Str == "type" || key.Str == "cache_control":
			case value.Type == gjson.String:
				d.text(value.Str)
			case value.IsObject(): // an image or a document
				d.text(value.Raw)
			}
			return true
		})
		return true
	})
}
