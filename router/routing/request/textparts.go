package request

import (
	"cmp"
	"slices"
	"strings"

	"github.com/tidwall/gjson"
	"github.com/zeebo/xxh3"
)

const (
	// PartBytes is the step in which the texts of requests are compared.
	PartBytes = 4 << 10
	// maxSortedMembers is more than a message, a part or a tool has. Further members keep their order.
	maxSortedMembers = 16
	// maxSortedDepth bounds the passes over a text, because sorting an object reads it once more.
	maxSortedDepth = 4 * maxNesting
)

// literalKeys are the keys that lead to the client's own JSON, such as a tool's schema. Templates print all
// members of such JSON in their order, so it is not normalized.
var literalKeys = []string{"parameters", "input_schema", "schema", "input", "arguments"}

// contentKeys lead to a text or to a list of parts, which engines treat alike.
var contentKeys = []string{"content", "text", "output"}

// TextParts returns a hash for each multiple of PartBytes of the messages or the text. Each hash also covers the
// fields that shape the tokens. All routers compute the same hashes.
//
// Requests with equal tokens must get equal hashes. Otherwise a burst about one document would be computed on
// every engine. So the hashes ignore what engines drop or normalize: escapes, white space between values, the
// order of a message's members, null members, cache_control marks, Claude Code's billing block, and whether a text
// is a string or a part.
func (f Fields) TextParts(path string, seed uint64) []uint64 {
	name := f.textField(path)
	if name == "" || len(f[name].Raw) < PartBytes {
		return nil
	}
	w := partsWriter{hash: xxh3.NewSeed(seed)}
	for _, shaping := range shapingFields {
		if shaping != name && f.HasAny(shaping) {
			w.word(shaping)
			w.normalized(f[shaping].Raw, 0)
		}
	}
	w.parts = nil
	w.pending = 0
	w.normalized(f[name].Raw, 0)
	return w.parts
}

// partsWriter hashes valid JSON in a form that does not depend on its spelling.
type partsWriter struct {
	hash    *xxh3.Hasher
	parts   []uint64
	pending int // the bytes after the last part
}

func (w *partsWriter) write(text string) {
	for text != "" {
		n := min(len(text), PartBytes-w.pending)
		_, _ = w.hash.WriteString(text[:n]) // never fails
		text = text[n:]
		w.pending += n
		if w.pending == PartBytes {
			w.parts = append(w.parts, w.hash.Sum64())
			w.pending = 0
		}
	}
}

func (w *partsWriter) word(text string) {
	w.write(text)
	w.write("\x00")
}

// text adds a quoted string without its escapes. It decodes a piece at a time, so that it never copies a whole prompt.
func (w *partsWriter) text(quoted string) {
	end := len(quoted) - 1
	for from := 1; from < end; {
		to := end
		if from+PartBytes < end {
			to = pieceEnd(quoted, from)
		}
		piece := quoted[from:to]
		if strings.Contains(piece, `\`) {
			piece = gjson.Parse(`"` + piece + `"`).Str
		}
		w.write(piece)
		from = to
	}
	w.word("")
}

// pieceEnd returns the start of a character about PartBytes after from. A string of broken characters ends as one piece.
func pieceEnd(quoted string, from int) int {
	length := characterStart(quoted[from:], PartBytes)
	if length <= 1 {
		return len(quoted) - 1
	}
	return from + length
}

// normalized hashes the JSON value at the start of from in its normal form, and returns the text after it.
func (w *partsWriter) normalized(from string, depth int) (rest string) {
	switch {
	case strings.HasPrefix(from, `"`+billingPrefix):
		_, rest = cutValue(from)
		return rest
	case from[0] == '[' && depth < maxSortedDepth:
		return eachItem(from, func(_, item string) string { return w.normalized(item, depth+1) })
	case from[0] == '{' && depth < maxSortedDepth:
		return w.object(from, depth+1)
	}
	return w.literal("", from)
}

// literal adds a value with all its members in their order, and returns the text after it.
func (w *partsWriter) literal(key, from string) (rest string) {
	if key != "" {
		w.text(key)
	}
	if from[0] == '[' || from[0] == '{' {
		w.write(from[:1])
		rest = eachItem(from, w.literal)
		w.word("")
		return rest
	}
	value, rest := cutValue(from)
	if value[0] == '"' {
		w.text(value)
	} else {
		w.word(value)
	}
	return rest
}

type member struct{ name, value string }

// reachesTokens reports whether a member of a message, a part or a tool can change the tokens.
func (m member) reachesTokens() bool {
	if m.name == "type" {
		return !slices.Contains([]string{`"text"`, `"input_text"`, `"output_text"`, `"message"`}, m.value)
	}
	return m.name != "cache_control" && m.value != "null"
}

// object hashes a message, a part or a tool. The content is hashed last, so that every hash of a long text also
// covers the message's role.
func (w *partsWriter) object(from string, depth int) (rest string) {
	var members []member
	rest = eachItem(from, func(key, from string) string {
		if len(members) == maxSortedMembers {
			return w.literal(key, from)
		}
		value, rest := cutValue(from)
		if m := (member{gjson.Parse(key).Str, value}); m.reachesTokens() {
			members = append(members, m)
		}
		return rest
	})
	slices.SortFunc(members, func(a, b member) int {
		return cmp.Or(slices.Index(contentKeys, a.name)-slices.Index(contentKeys, b.name), strings.Compare(a.name, b.name))
	})
	for _, m := range members {
		if !slices.Contains(contentKeys, m.name) {
			w.word(m.name)
		}
		if slices.Contains(literalKeys, m.name) {
			w.literal("", m.value)
		} else {
			w.normalized(m.value, depth)
		}
	}
	return rest
}
