package request

import (
	"hash/maphash"
	"slices"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/dialect"
)

const (
	// maxMarks bounds the memory for one request. The oldest marks are dropped.
	maxMarks = 1024
	// mediaBytes of text stand for an image, whose encoded size says little about its tokens.
	mediaBytes = 4096
	// maxNesting covers the parts inside a tool result.
	maxNesting = 3
)

// shapingFields affect a conversation's tokens or its cache namespace, besides its messages.
var shapingFields = slices.Concat(dialect.VLLM.ChatFields(), dialect.SGLang.ChatFields(), []string{"system", "instructions", "cache_salt", "output_config", "text"})

// Mark is the end of a message in a conversation.
type Mark struct {
	Digest  uint64 // of the messages so far, and of all else that shapes their tokens
	Bytes   int    // of that text
	Replies int    // of the model so far
}

// History describes the messages of a request without their text.
type History struct {
	Marks          []Mark // none unless it is a chat, Messages or Responses request
	Media          bool   // it has an image, a video, audio or a file
	OpensWithMedia bool   // before the model's first reply
}

// Last returns the end of the last message, or a zero Mark.
func (h *History) Last() Mark {
	if len(h.Marks) == 0 {
		return Mark{}
	}
	return h.Marks[len(h.Marks)-1]
}

// PreviousBytes returns the size of the conversation's previous request, or 0.
func (h *History) PreviousBytes() int {
	for _, m := range slices.Backward(h.Marks) {
		if m.Replies < h.Last().Replies {
			return m.Bytes
		}
	}
	return 0
}

// History reads the messages. Digests of different seeds or scopes are unrelated.
func (f Fields) History(path string, seed maphash.Seed, scope string) History {
	w := historyWriter{History: History{Media: f.HasAny("image_data", "video_data", "audio_data")}}
	w.OpensWithMedia = w.Media
	list := f["messages"]
	if path == ResponsesPath {
		list = f["input"]
	} else if path != ChatPath && path != MessagesPath {
		return w.History
	}
	w.hash.SetSeed(seed)
	w.label(path + "\x00" + scope)
	for i, name := range shapingFields {
		if value, ok := f[name]; ok && name != "messages" && slices.Index(shapingFields, name) == i {
			w.label(name)
			w.content(value, 0)
		}
	}
	list.ForEach(func(_, message gjson.Result) bool { // a string is one message
		w.message(message)
		return true
	})
	return w.History
}

// historyWriter hashes what messages say. Between turns, clients turn strings into lists of parts
// and move their cache_control marks.
type historyWriter struct {
	History
	hash  maphash.Hash
	mark  Mark
	asked bool // the last message was not the model's
}

func (w *historyWriter) label(s string) {
	w.hash.WriteString(s)
	w.hash.WriteByte(0)
}

func (w *historyWriter) message(message gjson.Result) {
	role, kind := "user", ""
	if message.IsObject() {
		role, kind = w.object(message, 0)
	} else {
		w.content(message, 0)
	}
	w.label(role)
	reply := role == "assistant" || kind == "reasoning" || strings.HasSuffix(kind, "_call")
	if reply && w.asked {
		w.mark.Replies++
	}
	w.asked, w.mark.Digest = !reply && (w.asked || role != "system"), w.hash.Sum64()
	w.OpensWithMedia = w.OpensWithMedia || w.Media && w.mark.Replies == 0
	if len(w.Marks) == maxMarks {
		w.Marks = slices.Delete(w.Marks, 0, maxMarks/2)
	}
	w.Marks = append(w.Marks, w.mark)
}

func (w *historyWriter) content(value gjson.Result, depth int) {
	switch {
	case value.IsArray() && depth < maxNesting:
		value.ForEach(func(_, part gjson.Result) bool {
			if part.IsObject() {
				w.object(part, depth+1)
			} else {
				w.content(part, maxNesting)
			}
			return true
		})
	case !strings.HasPrefix(value.Str, billingPrefix):
		w.label(value.Raw)
		w.mark.Bytes += len(value.Raw)
	}
}

// object adds a message, a part or a tool, apart from the role and the type that it returns.
func (w *historyWriter) object(object gjson.Result, depth int) (role, kind string) {
	before := w.mark.Bytes
	object.ForEach(func(key, value gjson.Result) bool {
		switch key.Str {
		case "role":
			role = value.Str
		case "type":
			kind = value.Str
		case "cache_control":
		case "content", "text", "output":
			w.content(value, depth)
		default:
			w.label(key.Str)
			w.content(value, maxNesting)
		}
		return true
	})
	if isMedia(kind) {
		w.Media, w.mark.Bytes = true, before+mediaBytes
	}
	return role, kind
}

func isMedia(kind string) bool {
	switch strings.TrimPrefix(kind, "input_") {
	case "image", "video", "audio", "file", "document":
		return true
	}
	return strings.HasSuffix(kind, "_url") || strings.HasSuffix(kind, "_embeds")
}
