package request

import (
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/tidwall/gjson"
)

// A head is a copy of a request whose long texts are shortened from some position on, so that it tokenizes
// quickly. A head keeps every message and field, because chat templates move tools and system prompts, and render
// a message differently depending on the later ones. A marker replaces each omitted text. Up to the first marker,
// wherever the template puts it, the head has the same tokens as the request.

const (
	// marker consists of two words that are one token each. Their pattern, markerOrder, can be found among tokens
	// without knowing the words' token IDs.
	marker      = " a a b a b b a a a b "
	markerOrder = "aababbaaab"
	// edgeBytes remain at each end of a shortened text, where templates look for tags such as </tool_response>.
	edgeBytes = 16
	// minOmitted is the least number of omitted bytes that is worth a marker.
	minOmitted = 128
)

// textField returns the field with the messages or the text of a request, or "" if it brings its tokens.
func (f Fields) textField(path string) string {
	switch {
	case isTokenArray(f.plainPrompt(path)):
		return ""
	case path == ResponsesPath:
		return "input"
	case path == CompletionsPath:
		return "prompt"
	case path == GeneratePath:
		return "text"
	}
	return "messages"
}

// Head returns the request's head, in which at least the first keep bytes of the messages or the text are
// unchanged. It also returns the number of omitted bytes. The head is nil if fewer than worth bytes can be
// omitted, or if reserve refuses the memory.
func (f Fields) Head(path string, keep, worth int, reserve func(bytes int) bool) (head Fields, omitted int) {
	name := f.textField(path)
	s := shortener{text: f[name].Raw}
	s.keep = withEscapes(s.text, keep)
	if name == "" || len(s.text) < s.keep+worth {
		return nil, 0
	}
	s.value("", s.text, 0)
	if s.omitted < worth || !reserve(len(s.text)-s.omitted) {
		return nil, 0
	}
	head = maps.Clone(f)
	head[name] = gjson.Parse(strings.Join(append(s.kept, s.text[s.done:]), ""))
	return head, s.omitted
}

// withEscapes returns the position at which the given number of bytes ends in a JSON text, if a \u escape counts
// as two bytes. Many clients escape every letter of a non-Latin script.
func withEscapes(text string, bytes int) (end int) {
	for from := 0; from < bytes && bytes < len(text); {
		escapes := strings.Count(text[from:bytes], `\u`)
		from = bytes
		bytes += escapes * len("0000")
	}
	return bytes
}

// BeforeMarker returns the tokens of a head up to its first marker, or nil if the tokens show no marker. If the
// user's text happens to look like a marker, the result is only shorter.
func BeforeMarker(tokens []uint32) []uint32 {
	for i := 0; i+len(markerOrder) <= len(tokens); i++ {
		if tokens[i] == tokens[i+1] && beginsWithMarker(tokens[i:]) { // a marker's first word is repeated
			return tokens[:i]
		}
	}
	return nil
}

func beginsWithMarker(tokens []uint32) bool {
	words := [2]uint32{tokens[0], tokens[strings.IndexByte(markerOrder, 'b')]}
	for i := range len(markerOrder) {
		if tokens[i] != words[markerOrder[i]-'a'] {
			return false
		}
	}
	return words[0] != words[1]
}

// textKeys are the keys that lead to the texts of a message, which engines pass to the template unchanged. The
// empty key stands for an item of a list.
var textKeys = []string{"", `"content"`, `"text"`, `"output"`, `"reasoning"`, `"reasoning_content"`, `"thinking"`}

// shortener walks the valid JSON of a prompt, and builds the head.
type shortener struct {
	text    string
	keep    int
	message string   // the text from the current message on; "" in a plain prompt
	kept    []string // the result for text[:done]
	done    int
	omitted int
}

// value shortens the JSON value at the start of from, and returns the text after that value.
func (s *shortener) value(key, from string, depth int) (rest string) {
	leadsToText := slices.Contains(textKeys, key)
	nests := from[0] == '[' || from[0] == '{'
	if leadsToText && nests && depth < 2*maxNesting {
		if depth == 1 {
			s.message = from
		}
		return eachItem(from, func(key, from string) string { return s.value(key, from, depth+1) })
	}
	value, rest := cutValue(from)
	if leadsToText && value[0] == '"' {
		s.shorten(len(s.text)-len(from), value)
	}
	return rest
}

// shorten replaces the middle of a quoted string by a marker, if enough of it lies beyond s.keep. The string
// begins at position at of s.text.
func (s *shortener) shorten(at int, quoted string) {
	from := max(s.keep-at, 1+edgeBytes)
	to := len(quoted) - 1 - edgeBytes
	if to-from < minOmitted || at < s.keep && s.rendersAsWhole(quoted) {
		return
	}
	from = characterStart(quoted, from)
	to = characterStart(quoted, to)
	if to-from > len(marker) {
		s.kept = append(s.kept, s.text[s.done:at+from], marker)
		s.done = at + to
		s.omitted += to - from - len(marker)
	}
}

// rendersAsWhole reports whether the end of a text may change the tokens of its beginning, so that the text must
// stay whole. Templates drop a reply up to the end of its reasoning, and some tokenizers reformat a tool's JSON.
func (s *shortener) rendersAsWhole(quoted string) bool {
	role := gjson.Get(s.message, "role").Str
	if s.message == "" || role == "user" || role == "system" || role == "developer" {
		return false
	}
	return role == "assistant" || quoted[1] == '{' || quoted[1] == '['
}

// characterStart returns the last position up to i at which a quoted string can be split.
func characterStart(quoted string, i int) int {
	for i > 1 && (!utf8.RuneStart(quoted[i]) || insideEscape(quoted, i) || isLowSurrogate(quoted[i:])) {
		i--
	}
	return i
}

func insideEscape(quoted string, i int) bool {
	from := max(i-len(`\u0000`)+1, 0)
	last := strings.LastIndexByte(quoted[from:i], '\\')
	if last < 0 {
		return false
	}
	through := quoted[:from+last+1]
	beginsEscape := (len(through)-len(strings.TrimRight(through, `\`)))%2 == 1
	return beginsEscape && (len(through) == i || quoted[len(through)] == 'u')
}

func isLowSurrogate(s string) bool {
	return len(s) > 3 && strings.EqualFold(s[:3], `\ud`) && strings.IndexByte("cdefCDEF", s[3]) >= 0
}
