package catalog

import (
	"strings"
	"unicode"
)

// VisibleName returns a name as a reader would type it.
func VisibleName(name string) string { return strings.TrimSpace(strings.Map(asTyped, name)) }

// HiddenCharacter returns a character by which a name differs from its VisibleName.
func HiddenCharacter(name string) (hidden rune, found bool) {
	for i, r := range name {
		if asTyped(r) != r || r == ' ' && (i == 0 || i == len(name)-1) {
			return r, true
		}
	}
	return 0, false
}

// asTyped returns -1 for a character that does not show.
func asTyped(r rune) rune {
	switch {
	case unicode.IsSpace(r):
		return ' '
	case !unicode.IsGraphic(r):
		return -1
	}
	return r
}
