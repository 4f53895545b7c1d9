// Package scan reads JSON that passes by in chunks. It is pure, and uses constant memory.
//
// The type JSON finds values by their path. Two readers build on it: Response takes output, usage and errors from an
// engine's response, and Screen finds the fields that a client must not send.
package scan

import (
	"bytes"
	"cmp"
	"strings"
)

const (
	// maxValue is the length of the longest value that is reported in full.
	maxValue = 128
	// otherMember in a path stands for the members that no other path names.
	otherMember = "*"
	maxDepth    = 7
	element     = "[]"
)

// Paths is an immutable set of paths, each with a positive label.
type Paths struct {
	label   int
	members map[string]*Paths
	other   *Paths
	element *Paths
}

// NewPaths compiles paths such as "choices.[].index", where [] is any element of an array.
func NewPaths(labels map[string]int) *Paths {
	root := new(Paths)
	for path, label := range labels {
		if strings.Count(path, ".") >= maxDepth {
			panic("scan: path is too deep: " + path)
		}
		node := root
		for step := range strings.SplitSeq(path, ".") {
			node = node.add(step)
		}
		node.label = label
	}
	return root
}

func (p *Paths) add(step string) *Paths {
	if step == element {
		if p.element == nil {
			p.element = new(Paths)
		}
		return p.element
	}
	if p.members == nil {
		p.members = map[string]*Paths{}
	}
	if p.members[step] == nil {
		p.members[step] = new(Paths)
	}
	p.other = p.members[otherMember]
	return p.members[step]
}

// Kind is the type of a value.
type Kind int

const (
	// Literal is a number, true, false or null.
	Literal Kind = iota
	// String is reported without its quotes, and with its escapes as written.
	String
	// Object and Array are reported when they begin, without text.
	Object
	Array
)

// Visitor receives what JSON.Write finds.
type Visitor interface {
	// Value reports a value at a labeled path. Text is valid during the call. It is cut to
	// maxValue + 1 bytes.
	Value(label int, kind Kind, text []byte)
	// End reports the end of a top-level object or array.
	End()
}

// JSON finds values by their path in a sequence of objects and arrays. The zero value is at the start of one.
//
// It does not allocate, because every byte of every response passes through it. It does not validate: malformed JSON
// yields unspecified values, but the same ones for any chunking.
type JSON struct {
	// Key translates a key in the JSON to its name in the paths. It receives the key as written, cut like a value.
	// If Key is nil, the written key is the name.
	Key func(written []byte) string

	open    [maxDepth]container // the open containers that a path leads through
	depth   int                 // the used entries of open
	skipped int                 // further open containers inside those, which no path leads through
	next    *Paths              // the position of the next value in the paths; nil = on no path
	wantKey bool

	inString, escaped bool
	text              [maxValue + 1]byte // of the current string or literal
	length            int                // of the whole value
}

type container struct {
	paths  *Paths
	object bool
}

// Write scans the next chunk.
func (s *JSON) Write(chunk []byte, paths *Paths, v Visitor) {
	for i := 0; i < len(chunk); i++ {
		if s.inString {
			i += s.readString(chunk[i:], v)
			continue
		}
		switch c := chunk[i]; c {
		case '"':
			s.inString = true
			s.length = 0
		case '{', '[':
			s.begin(c == '{', paths, v)
		case '}', ']':
			s.endLiteral(v)
			s.end(v)
		case ',':
			s.endLiteral(v)
			s.expectItem()
		case ':', ' ', '\t', '\r', '\n':
		default:
			if s.next != nil {
				s.keep(chunk[i : i+1])
			}
		}
	}
}

// Length returns the uncut length of the value that a Visitor is receiving.
func (s *JSON) Length() int { return s.length }

func (s *JSON) kept() []byte { return s.text[:min(s.length, len(s.text))] }

func (s *JSON) keep(text []byte) {
	copy(s.text[len(s.kept()):], text)
	s.length += len(text)
}

// readString returns the position of the closing quote, or len(chunk).
func (s *JSON) readString(chunk []byte, v Visitor) int {
	end := s.closingQuote(chunk)
	if s.wantKey || s.next != nil {
		s.keep(chunk[:end])
	}
	if end == len(chunk) {
		return end
	}
	if s.wantKey {
		s.next = s.member(s.open[s.depth-1].paths)
		s.wantKey = false
	} else {
		s.report(String, v)
	}
	s.inString = false
	s.length = 0
	return end
}

// closingQuote returns the position of the first quote that is not escaped, or len(chunk).
func (s *JSON) closingQuote(chunk []byte) int {
	for from := 0; ; {
		end := len(chunk)
		if i := bytes.IndexByte(chunk[from:], '"'); i >= 0 {
			end = from + i
		}
		before := end
		for before > from && chunk[before-1] == '\\' {
			before--
		}
		odd := (end-before)%2 == 1
		carried := s.escaped && before == 0 // the run of backslashes began in the previous chunk
		escaped := odd != carried
		s.escaped = escaped && end == len(chunk)
		if !escaped || end == len(chunk) {
			return end
		}
		from = end + 1
	}
}

// member returns where the key that was just read leads.
func (s *JSON) member(object *Paths) *Paths {
	if s.Key != nil {
		return cmp.Or(object.members[s.Key(s.kept())], object.other)
	}
	return cmp.Or(object.members[string(s.kept())], object.other)
}

func (s *JSON) endLiteral(v Visitor) {
	if s.length > 0 {
		s.report(Literal, v)
	}
}

func (s *JSON) report(kind Kind, v Visitor) {
	if s.next != nil && s.next.label != 0 {
		v.Value(s.next.label, kind, s.kept())
	}
	s.next = nil
	s.length = 0
}

func (s *JSON) begin(object bool, root *Paths, v Visitor) {
	at := s.next
	if s.depth == 0 {
		at = root
	}
	s.length = 0
	if object {
		s.report(Object, v)
	} else {
		s.report(Array, v)
	}
	if at == nil || s.depth == maxDepth {
		s.skipped++
	} else {
		s.open[s.depth] = container{at, object}
		s.depth++
	}
	s.expectItem()
}

func (s *JSON) end(v Visitor) {
	s.next = nil
	s.wantKey = false
	switch {
	case s.skipped > 0:
		s.skipped--
	case s.depth > 0:
		s.depth--
		if s.depth == 0 {
			v.End()
		}
	}
}

// expectItem prepares for the next member or element of the innermost container.
func (s *JSON) expectItem() {
	s.next = nil
	s.wantKey = false
	if s.skipped > 0 || s.depth == 0 {
		return
	}
	if c := s.open[s.depth-1]; c.object {
		s.wantKey = true
	} else {
		s.next = c.paths.element
	}
}
