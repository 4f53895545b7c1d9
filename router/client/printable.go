package client

import (
	"strconv"
	"strings"
	"unicode/utf8"
)

// Printable returns s in a form that is safe for a terminal. It quotes s if it has invalid UTF-8 or non-graphic
// characters, which could move the cursor or break a table. Use it for names, which any client that may register
// a worker can choose.
func Printable(s string) string {
	if !utf8.ValidString(s) || strings.ContainsFunc(s, func(r rune) bool { return !strconv.IsGraphic(r) }) {
		return strconv.Quote(s)
	}
	return s
}

// PrintableLines is Printable for each line of a text.
func PrintableLines(s string) string {
	lines := strings.Split(s, "\n")
	for i, l := range lines {
		lines[i] = Printable(l)
	}
	return strings.Join(lines, "\n")
}
