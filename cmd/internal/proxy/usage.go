package proxy

import (
	"io"
	"regexp"
	"strconv"
)

// cachedTokens matches the usage field in a JSON body or an event stream. It cannot match
// generated text, where quotes are escaped.
var cachedTokens = regexp.MustCompile(`"cached_tokens": ?([0-9]{1,9})[,}\s]`)

// maxMatch exceeds the length of any match of cachedTokens.
const maxMatch = 32

// usageScanner passes a response through and keeps the last cached_tokens in it.
type usageScanner struct {
	io.ReadCloser
	window []byte // between reads, the last maxMatch bytes
	cached int
	found  bool
}

func (u *usageScanner) Read(p []byte) (int, error) {
	n, err := u.ReadCloser.Read(p)
	u.window = append(u.window, p[:n]...)
	for _, match := range cachedTokens.FindAllSubmatch(u.window, -1) {
		u.cached, _ = strconv.Atoi(string(match[1])) // nine digits always fit
		u.found = true
	}
	u.window = append(u.window[:0], u.window[max(0, len(u.window)-maxMatch):]...)
	return n, err
}
