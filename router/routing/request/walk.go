package request

import (
	"iter"
	"strings"

	"github.com/tidwall/gjson"
)

// These functions walk valid JSON in one pass, without decoding its strings. gjson would pass over
// a prompt once for each level of nesting, and copy it twice.

// cutValue splits s after the JSON value at its start.
func cutValue(s string) (value, rest string) {
	if s[0] != '"' && s[0] != '{' && s[0] != '[' {
		end := strings.IndexAny(s, ",]} \t\r\n")
		if end < 0 {
			return s, ""
		}
		return s[:end], s[end:]
	}
	for i, depth := 0, 0; ; i++ {
		for !structural[s[i]] {
			i++
		}
		switch s[i] {
		case '"':
			i = closingQuote(s, i)
		case '{', '[':
			depth++
		default:
			depth--
		}
		if depth == 0 {
			return s[:i+1], s[i+1:]
		}
	}
}

var structural = [256]bool{'"': true, '{': true, '}': true, '[': true, ']': true}

func closingQuote(s string, i int) int {
	for {
		i += 1 + strings.IndexByte(s[i+1:], '"')
		backslashes := 0
		for s[i-1-backslashes] == '\\' {
			backslashes++
		}
		if backslashes%2 == 0 {
			return i
		}
	}
}

func skipSeparators(s string) string {
	for s[0] <= ' ' || s[0] == ',' || s[0] == ':' {
		s = s[1:]
	}
	return s
}

// eachItem calls read for each item of the JSON object or array at the start of s. The function read gets the
// item's quoted key, if any, and the text from the item's value on, and must return the text after that value.
// eachItem returns the text after the object or array.
func eachItem(s string, read func(key, from string) (rest string)) (rest string) {
	isObject := s[0] == '{'
	key := ""
	for s = skipSeparators(s[1:]); s[0] != '}' && s[0] != ']'; {
		if isObject {
			key, s = cutValue(s)
		}
		s = skipSeparators(read(key, skipSeparators(s)))
	}
	return s[1:]
}

// items yields the name and value of each member of the JSON object s, or each item of the array s without a name.
func items(s string) iter.Seq2[string, string] {
	return func(yield func(name, value string) bool) {
		eachItem(s, func(key, from string) string {
			value, rest := cutValue(from)
			if !yield(textOf(key), value) {
				return s[len(s)-1:] // the closing bracket
			}
			return rest
		})
	}
}

// memberOf returns the first value with a name in a JSON value, or "".
func memberOf(s, name string) string {
	if s[0] != '{' {
		return ""
	}
	for key, value := range items(s) {
		if key == name {
			return value
		}
	}
	return ""
}

// textOf returns the text of a JSON string, and "" for anything else. It copies only a text that has escapes.
func textOf(value string) string {
	switch {
	case !strings.HasPrefix(value, `"`):
		return ""
	case !strings.Contains(value, `\`):
		return value[1 : len(value)-1]
	}
	return gjson.Parse(value).Str
}
