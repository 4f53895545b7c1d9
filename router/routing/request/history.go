package request

import (
	"hash/maphash"
	"slices"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/router/internal/sketch"
)

const (
	// maxMarks bounds the marks of one request. Beyond it, the oldest marks are dropped.
	maxMarks = 1024
	// An image counts as mediaBytes of text, because its encoded size says little about its tokens.
	mediaBytes = 4096
	// maxNesting covers the parts inside a tool result.
	maxNesting = 3
)

// shapingFields are the fields besides the messages that affect a conversation's tokens or its cache namespace.
var shapingFields = slices.Concat(
	VLLM.ChatFields(),
	SGLang.ChatFields(),
	[]string{"system", "instructions", "cache_salt", "output_config", "text"},
)

// textFields are the shaping fields that differ between conversations without selecting another template.
var textFields = []string{"tools", "documents", "system", "instructions", "cache_salt", "response_format", "text"}

// Mark describes a conversation up to the end of one message.
type Mark struct {
	Digest  uint64 // a hash of the messages so far, and of everything else that shapes their tokens
	Bytes   int    // the size of that text
	Replies int    // the model's replies so far
	Traits  Traits // the traits of this message
	Media   bool   // this message has media
	Open    Traits // the traits of the messages since the last user message, which templates often render in more detail
}

// History describes the messages of a request.
type History struct {
	Marks          []Mark // one for each message; none unless the request is a chat, Messages or Responses request
	Template       uint64 // a digest of the scope, the API and the options of the chat template
	ReplyEnd       int    // Mark.Bytes of the model's last message
	Media          bool   // the request has an image, a video, audio or a file
	OpensWithMedia bool   // some media comes before the model's first reply

	// Texts shares the body's memory. Without media, its offsets are those of Mark.Bytes.
	Texts sketch.Texts
}

// Last returns the end of the last message, or a zero Mark.
func (h *History) Last() Mark {
	if len(h.Marks) == 0 {
		return Mark{}
	}
	return h.Marks[len(h.Marks)-1]
}

// Previous returns the mark at which the conversation's previous request ended, just before the model's last
// reply. It returns a zero Mark for a first turn.
func (h *History) Previous() Mark {
	for _, m := range slices.Backward(h.Marks) {
		if m.Replies < h.Last().Replies {
			return m
		}
	}
	return Mark{}
}

// History summarizes the request's conversation with one Mark for each message, so that a later turn can be recognized
// by its digests. urlPath is the request's endpoint, which determines the field that holds the messages. scope keeps
// the conversations of different clients and models apart: digests match only if urlPath, seed and scope are equal.
func (f Fields) History(urlPath string, seed maphash.Seed, scope string) History {
	w := historyWriter{History: History{Media: f.HasAny("image_data", "video_data", "audio_data")}}
	w.OpensWithMedia = w.Media
	if !hasMessages(urlPath) {
		return w.History
	}
	list := f["messages"]
	if urlPath == ResponsesPath {
		list = f["input"]
	}
	w.hash.SetSeed(seed)
	w.label(urlPath + "\x00" + scope)
	w.options(f, seed)
	if list.IsArray() {
		eachItem(list.Raw, w.message)
	} else if list.Type == gjson.String {
		w.message("", list.Raw)
	}
	return w.History
}

// historyWriter builds a History. It hashes the content of the messages and ignores their form, because between
// turns, clients turn strings into lists of parts and move their cache_control marks.
type historyWriter struct {
	History
	hash        maphash.Hash
	mark        Mark
	awaitsReply bool   // the last message was not the model's
	found       Traits // in the current message
}

// options hashes the request's shapingFields, and sets Template.
func (w *historyWriter) options(f Fields, seed maphash.Seed) {
	w.Template = w.hash.Sum64()
	for i, name := range shapingFields {
		value, ok := f[name]
		if !ok || name == "messages" || slices.Index(shapingFields, name) != i {
			continue
		}
		w.label(name)
		w.content(value.Raw, 0)
		if slices.Contains(textFields, name) {
			value.Raw = ""
		}
		w.Template = maphash.Comparable(seed, [...]uint64{w.Template, uint64(i), maphash.String(seed, value.Raw)})
	}
}

func (w *historyWriter) label(s string) {
	w.hash.WriteString(s)
	w.hash.WriteByte(0)
}

// message hashes the message at the start of the JSON text from, appends its Mark, and returns the text after the
// message. The methods content and object consume from in the same way.
func (w *historyWriter) message(_, from string) (rest string) {
	role := "user"
	kind := ""
	w.found = 0
	w.mark.Media = false
	if from[0] == '{' {
		role, kind, rest = w.object(from, 0)
	} else {
		rest = w.content(from, 0)
	}
	w.label(role)
	reply := role == "assistant" || kind == "reasoning" || strings.HasSuffix(kind, "_call")
	w.mark.Traits = traitsOfMessage(role, from[:len(from)-len(rest)], reply, w.found)
	w.mark.Open |= w.mark.Traits
	if w.mark.Traits == User { // text beside a tool result may or may not count as a user message
		w.mark.Open = 0
	}
	if reply && w.awaitsReply {
		w.mark.Replies++
	}
	if reply {
		w.ReplyEnd = w.mark.Bytes
	}
	w.awaitsReply = !reply && (w.awaitsReply || role != "system")
	w.mark.Digest = w.hash.Sum64()
	w.OpensWithMedia = w.OpensWithMedia || w.Media && w.mark.Replies == 0
	if len(w.Marks) == maxMarks {
		w.Marks = slices.Delete(w.Marks, 0, maxMarks/2)
	}
	w.Marks = append(w.Marks, w.mark)
	return rest
}

func (w *historyWriter) content(from string, depth int) (rest string) {
	if from[0] == '[' && depth < maxNesting {
		return eachItem(from, func(_, part string) string {
			if part[0] != '{' {
				return w.content(part, maxNesting)
			}
			_, _, rest := w.object(part, depth+1)
			return rest
		})
	}
	value, rest := cutValue(from)
	if !strings.HasPrefix(value[1:], billingPrefix) {
		w.label(value)
		w.mark.Bytes += len(value)
		w.Texts.Add(value)
	}
	return rest
}

// object hashes a message, a content part or a tool. It returns the role and the type instead of hashing them.
func (w *historyWriter) object(from string, depth int) (role, kind, rest string) {
	before := w.mark.Bytes
	rest = eachItem(from, func(key, from string) (rest string) {
		switch key {
		case `"role"`:
			role, rest = cutValue(from)
		case `"type"`:
			kind, rest = cutValue(from)
		case `"cache_control"`:
			_, rest = cutValue(from)
		case `"content"`, `"text"`, `"output"`:
			rest = w.content(from, depth)
		default:
			w.label(key)
			rest = w.content(from, maxNesting)
			w.found |= traitsOfField(key, from[:len(from)-len(rest)])
		}
		return rest
	})
	role = strings.Trim(role, `"`)
	kind = strings.Trim(kind, `"`)
	traits := traitsOfType(kind)
	if traits == 0 && depth == 1 {
		traits = User
	}
	w.found |= traits
	if isMedia(kind) {
		w.Media = true
		w.mark.Media = true
		w.mark.Bytes = before + mediaBytes
	}
	return role, kind, rest
}

func isMedia(kind string) bool {
	switch strings.TrimPrefix(kind, "input_") {
	case "image", "video", "audio", "file", "document":
		return true
	}
	return strings.HasSuffix(kind, "_url") || strings.HasSuffix(kind, "_embeds")
}

// Traits are the properties by which chat templates tell messages apart. Many templates render earlier messages
// differently once a message with certain traits follows.
type Traits uint8

// The traits.
const (
	System    Traits = 1 << iota // a system or developer message
	User                         // the user's own text or media
	Tool                         // a tool call or its result
	Answer                       // a reply without a tool call
	Reasoning                    // in a field, a part or the text of a reply
)

// traitsOfType classifies a part of a message, or an item of the Responses API.
func traitsOfType(kind string) Traits {
	switch {
	case kind == "reasoning" || strings.HasSuffix(kind, "thinking"):
		return Reasoning
	case strings.HasSuffix(kind, "_call"), strings.HasSuffix(kind, "_output"): // the Responses API
		return Tool
	case strings.HasSuffix(kind, "tool_use"), strings.HasSuffix(kind, "tool_result"): // the Messages API
		return Tool
	}
	return 0
}

// traitsOfField classifies a field of a chat message. Clients also send these fields empty.
func traitsOfField(key, value string) Traits {
	switch {
	case len(value) <= len("null"):
	case key == `"tool_calls"` || key == `"function_call"`:
		return Tool
	case key == `"reasoning"` || key == `"reasoning_content"` || key == `"thinking"`:
		return Reasoning
	}
	return 0
}

// traitsOfMessage returns a message's traits, given those found in its type, fields and parts. In found, User
// stands for any part that is neither a tool's nor reasoning.
func traitsOfMessage(role, text string, reply bool, found Traits) Traits {
	switch {
	case role == "system" || role == "developer":
		return System
	case role == "tool" || role == "function":
		return Tool
	case !reply && found&Tool != 0:
		return found & (Tool | User)
	case !reply:
		return User
	}
	if strings.Contains(text, "/think") { // JSON may escape the tag's brackets
		found |= Reasoning
	}
	if role == "assistant" && found&Tool == 0 {
		found |= Answer
	}
	return found &^ User
}
