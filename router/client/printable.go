package client

import (
	"strconv"
	"strings"
	"unicode/utf8"
)

// Printable returns a text as a terminal can take it: quoted if there is anything in it that is
// not to be seen, which would move the cursor or break a table. Names come from whoever may
// register a worker.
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
