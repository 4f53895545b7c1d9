package proxy

import (
	"bytes"
	"io"
	"net/http"

	"github.com/kvcluster/kvcluster/router/routing/request"
)

// streamPhase is how far an event stream has come.
type streamPhase int

const (
	// opening means that the client has only had headers and comments, so another engine can still take over. The
	// events that precede the output are held back, because they name a response that such an engine would not have.
	opening streamPhase = iota
	// flowing means that the client has had whole events, so an error event may follow.
	flowing
	// withinEvent means that the client has had the beginning of an event of more than maxHeld bytes.
	withinEvent
	ended
)

// keepAlive stands in for what an engine sends to keep a connection alive, while that is held back behind an event.
// It ends with a blank line, because some clients split a stream there and skip each part that begins with a colon.
const keepAlive = ":\n\n"

// eventStream is the body of an event stream as the client gets it. If the engine dies before any output, the stream
// goes on with the response of another engine. If it breaks later, it ends with an error event.
type eventStream struct {
	*delivery
	phase streamPhase
	ready []byte // what the client gets next; it may share the memory of the exchange's held bytes
	err   error  // what follows ready once the stream has ended
}

func newEventStream(d *delivery) *eventStream {
	s := &eventStream{delivery: d}
	s.begin()
	return s
}

// begin takes up the response of a new exchange. Only one that has outlasted maxHold has its opening still to come.
func (s *eventStream) begin() {
	if s.current.pending == nil || s.route.Background() {
		s.flow()
	}
}

func (s *eventStream) flow() {
	s.phase = flowing
	s.body.Release()
}

// Read implements io.Reader.
func (s *eventStream) Read(p []byte) (int, error) {
	for len(s.ready) == 0 {
		switch s.phase {
		case opening:
			s.awaitOutput(p)
		case flowing, withinEvent:
			s.takeEvents(p)
		case ended:
			return 0, s.err
		}
	}
	n := copy(p, s.ready)
	s.ready = s.ready[n:]
	return n, nil
}

// Close implements io.Closer.
func (s *eventStream) Close() error { return s.current.Close() }

// awaitOutput takes one step of the opening.
func (s *eventStream) awaitOutput(scratch []byte) {
	x := s.current
	if !x.undecided() || !x.canHoldMore() {
		s.endOpening()
		return
	}
	s.ready = x.held.Next(leadingComments(x.held.Bytes()))
	if len(s.ready) > 0 {
		return
	}
	holdsEvent := wholeEvents(x.held.Bytes()) > 0
	before := x.held.Len()
	x.holdNext(scratch)
	if holdsEvent && x.undecided() && x.err == nil && isKeepAlive(x.held.Bytes()[before:]) {
		s.ready = []byte(keepAlive)
	}
}

// isKeepAlive reports whether text begins with a comment, or with a ping of the Messages API.
func isKeepAlive(text []byte) bool {
	return leadingComments(text) > 0 || bytes.HasPrefix(text, []byte("event: ping"))
}

// endOpening passes the current response on, or replaces it by that of another engine.
func (s *eventStream) endOpening() {
	if !s.abandon() {
		s.flow()
		return
	}
	refusal := s.open()
	if refusal == nil && !s.current.isEventStream() {
		refusal = errEngineFailed
	}
	if refusal != nil {
		s.call.Answered(http.StatusOK)
		s.endWith(refusal)
		return
	}
	s.begin()
}

// takeEvents makes the next whole events ready, or waits for the engine. A client that got a part of an event would
// fail to parse that, and never see an error event after it.
func (s *eventStream) takeEvents(scratch []byte) {
	x := s.current
	whole := wholeEvents(x.held.Bytes())
	switch {
	case whole > 0:
		s.ready = x.held.Next(whole)
		s.phase = flowing
	case x.err == io.EOF:
		s.ready = x.held.Bytes()
		s.end(io.EOF)
	case x.err != nil && s.phase == withinEvent:
		s.end(x.err)
	case x.err != nil:
		s.endWith(x.clientError())
	case x.held.Len() >= maxHeld:
		s.ready = x.held.Next(x.held.Len())
		s.phase = withinEvent
	default:
		if x.held.Len() == 0 && x.held.Cap() > heldChunk { // a stream may last for minutes after one large event
			x.held = bytes.Buffer{}
			s.ready = nil
		}
		x.holdNext(scratch)
	}
}

// endWith ends the stream with an error event. It ends the attempt first, because the client may retry at once.
func (s *eventStream) endWith(e *request.Error) {
	s.current.end()
	s.ready = s.current.attempt.ErrorEvent(e)
	s.end(io.EOF)
}

func (s *eventStream) end(err error) {
	s.phase = ended
	s.err = err
}

// wholeEvents returns the length of the complete events and comments at the start of text.
func wholeEvents(text []byte) (length int) {
	read := 0
	for line := range bytes.Lines(text) {
		betweenEvents := read == length
		read += len(line)
		if isBlank(line) || betweenEvents && isComment(line) {
			length = read
		}
	}
	return length
}

// leadingComments returns the length of the complete comments and blank lines at the start of text.
func leadingComments(text []byte) (length int) {
	for line := range bytes.Lines(text) {
		if !isBlank(line) && !isComment(line) {
			break
		}
		length += len(line)
	}
	return length
}

func isBlank(line []byte) bool { return string(line) == "\n" || string(line) == "\r\n" }

func isComment(line []byte) bool { return line[0] == ':' && line[len(line)-1] == '\n' }
