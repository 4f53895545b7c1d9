// Package jsonscan finds values by their path in JSON that arrives in chunks. It uses constant
// memory and does not allocate, because every byte of every response passes through it. It does
// not validate: malformed JSON yields unspecified values, but the same ones for any chunking.
package jsonscan

import "strings"

const (
	// MaxValue is the length of the longest value that is reported in full.
	MaxValue = 128
	maxDepth = 7
	element  = "[]"
)

// Paths is an immutable set of paths, each with a positive label.
type Paths struct {
	label   int
	members map[string]*Paths
	element *Paths
}

// NewPaths compiles paths such as "choices.[].index", where [] is any element of an array.
func NewPaths(labels map[string]int) *Paths {
	root := new(Paths)
	for path, label := range labels {
		if strings.Count(path, ".") >= maxDepth {
			panic("jsonscan: path is too deep: " + path)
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
	return p.members[step]
}

// Kind is the type of a value.
type Kind int

const (
	// Literal is a number, true, false or null.
	Literal Kind = iota
	// String is reported without its quotes, and with its escapes as written.
	String
	// Container is an object or an array. It is reported when it begins, without text.
	Container
)

// Visitor receives what a Scanner finds.
type Visitor interface {
	// Value reports a value at a labeled path. Text is valid during the call. It is cut to
	// MaxValue + 1 bytes.
	Value(label int, kind Kind, text []byte)
	// End reports the end of a top-level object or array.
	End()
}

// Scanner reads a sequence of JSON objects and arrays. The zero value is at the start of one.
type Scanner struct {
	open    [maxDepth]container // the open containers that a path leads through
	depth   int                 // of open
	skipped int                 // open containers inside those
	next    *Paths              // where the next value is; nil = on no path
	wantKey bool

	inString, escaped bool
	text              [MaxValue + 1]byte // of the current string or literal
	length            int                // of the whole value
}

type container struct {
	paths  *Paths
	object bool
}

// Write scans the next chunk.
func (s *Scanner) Write(chunk []byte, paths *Paths, v Visitor) {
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
func (s *Scanner) Length() int { return s.length }

func (s *Scanner) kept() []byte { return s.text[:min(s.length, len(s.text))] }

func (s *Scanner) keep(text []byte) {
	copy(s.text[len(s.kept()):], text)
	s.length += len(text)
}

// readString returns the position of the closing quote, or len(chunk).
func (s *Scanner) readString(chunk []byte, v Visitor) int {
	end := 0
	escaped := s.escaped
	for ; end < len(chunk) && (escaped || chunk[end] != '"'); end++ {
		escaped = !escaped && chunk[end] == '\\'
	}
	s.escaped = escaped
	if s.wantKey || s.next != nil {
		s.keep(chunk[:end])
	}
	if end == len(chunk) {
		return end
	}
	if s.wantKey {
		s.next = s.open[s.depth-1].paths.members[string(s.kept())]
		s.wantKey = false
	} else {
		s.report(String, v)
	}
	s.inString = false
	s.length = 0
	return end
}

func (s *Scanner) endLiteral(v Visitor) {
	if s.length > 0 {
		s.report(Literal, v)
	}
}

func (s *Scanner) report(kind Kind, v Visitor) {
	if s.next != nil && s.next.label != 0 {
		v.Value(s.next.label, kind, s.kept())
	}
	s.next = nil
	s.length = 0
}

func (s *Scanner) begin(object bool, root *Paths, v Visitor) {
	at := s.next
	if s.depth == 0 {
		at = root
	}
	s.length = 0
	s.report(Container, v)
	if at == nil || s.depth == maxDepth {
		s.skipped++
	} else {
		s.open[s.depth] = container{at, object}
		s.depth++
	}
	s.expectItem()
}

func (s *Scanner) end(v Visitor) {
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
func (s *Scanner) expectItem() {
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
