package routing

import (
	"bytes"
	"regexp"
	"strconv"
)

// These match a field in a JSON body or an event stream. They cannot match generated text,
// where quotes are escaped. Each begins with a literal, which regexp searches for quickly.
var (
	cachedTokens = regexp.MustCompile(`"cache(?:d|_read_input)_tokens": ?([0-9]{1,9})[,}\s]`)
	responseID   = regexp.MustCompile(`"id": ?"([^"\\]{1,128})"`)
	// An engine that fails after sending status 200 reports it in the body.
	streamError = regexp.MustCompile(`"code": ?5[0-9][0-9][,}\s]`)
	aborted     = regexp.MustCompile(`"finish_reason": ?"(?:abort|error)"`)
)

// maxMatch exceeds the length of any match.
const maxMatch = 144

// scanner extracts what routing needs from a response that passes by in chunks.
type scanner struct {
	wantID bool // cleared when id is set
	id     string

	cached    int // the last count of cached tokens
	hasCached bool
	failed    bool

	tail []byte // the last maxMatch bytes
}

func (s *scanner) write(chunk []byte) {
	// The seam covers the matches that span two chunks, so the chunk need not be copied.
	s.tail = append(s.tail, chunk[:min(len(chunk), maxMatch)]...)
	s.scan(s.tail)
	last := s.tail
	if len(chunk) > maxMatch {
		s.scan(chunk)
		last = chunk
	}
	s.tail = append(s.tail[:0], last[max(len(last)-maxMatch, 0):]...)
}

func (s *scanner) scan(text []byte) {
	if bytes.IndexByte(text, '"') < 0 {
		return
	}
	for _, match := range cachedTokens.FindAllSubmatch(text, -1) {
		s.cached, _ = strconv.Atoi(string(match[1])) // nine digits always fit
		s.hasCached = true
	}
	s.failed = s.failed || streamError.Match(text) || aborted.Match(text)
	if s.wantID {
		if match := responseID.FindSubmatch(text); match != nil {
			s.id, s.wantID = string(match[1]), false
		}
	}
}
