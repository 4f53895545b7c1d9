package routing

import (
	"bytes"
	"cmp"
	"net/http"
	"strconv"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/jsonscan"
)

// Opening says how a response with a successful status begins. An engine sends that status
// before it admits a streamed request, so it can only refuse one in the body.
type Opening int

const (
	// OpeningPending means that nothing but keep-alive comments has arrived.
	OpeningPending Opening = iota
	// OpeningAnnounced means that events have arrived, but only such as precede the prefill.
	OpeningAnnounced
	// OpeningRefused means that the body reported 429 or 503 before any output. It is final.
	OpeningRefused
	// OpeningServed means that output or another error came first. It is final.
	OpeningServed
)

const (
	labelID = 1 + iota
	labelType
	labelObject
	labelError
	labelErrorCode
	labelErrorMessage
	labelCode
	labelFinish
	labelCached
	labelGenerated
)

// responsePaths are the only places that the scanner reads. Elsewhere a response holds what the
// model or the client chose, such as the input of a tool call.
var responsePaths = jsonscan.NewPaths(map[string]int{
	"id": labelID, "response.id": labelID, "type": labelType, "object": labelObject, "code": labelCode,

	"error": labelError, "error.code": labelErrorCode, "error.type": labelErrorCode,
	"response.error": labelError, "response.error.code": labelErrorCode, "response.error.message": labelErrorMessage,

	"choices.[].finish_reason":     labelFinish,
	"meta_info.finish_reason.type": labelFinish, "meta_info.finish_reason.status_code": labelErrorCode,

	"usage.prompt_tokens_details.cached_tokens":         labelCached,
	"usage.input_tokens_details.cached_tokens":          labelCached,
	"response.usage.input_tokens_details.cached_tokens": labelCached,
	"usage.cache_read_input_tokens":                     labelCached,
	"message.usage.cache_read_input_tokens":             labelCached,
	"meta_info.cached_tokens":                           labelCached,

	"usage.completion_tokens": labelGenerated, "usage.output_tokens": labelGenerated,
	"response.usage.output_tokens": labelGenerated, "meta_info.completion_tokens": labelGenerated,
})

// errorStatuses translates the errors of the Anthropic and Responses APIs, which have no number.
var errorStatuses = map[string]int{
	"rate_limit_error": http.StatusTooManyRequests, "rate_limit_exceeded": http.StatusTooManyRequests,
	"overloaded_error": http.StatusServiceUnavailable,
	"api_error":        http.StatusInternalServerError, "server_error": http.StatusInternalServerError,
	"internal_error": http.StatusInternalServerError, "InternalServerError": http.StatusInternalServerError,
}

// queueFull is all that tells SGLang's refusal from a failure in the Responses API.
const queueFull = "The request queue is full."

// framing is the scanner's position in the body.
type framing int

const (
	atStart   framing = iota // only white space so far
	inJSON                   // the body is JSON
	inOpaque                 // the body is neither JSON nor an event stream
	inName                   // an event stream: before the colon of a line
	inData                   // in a data line
	inIgnored                // in another line
)

// scanner extracts what routing needs from a response that passes by in chunks: a JSON
// document or a stream of server-sent events.
type scanner struct {
	wantID bool // cleared when id is set
	id     string

	cached    int // the last count of cached tokens
	hasCached bool
	generated int  // the last count of output tokens
	finished  bool // an event has marked the end of the output

	output bool // the engine has produced output, so its prefill is over
	events int  // with output; about one for each token
	status int  // of the first error that the body reports; 0 = none
	opened Opening

	framing  framing
	name     [len("event")]byte
	nameSize int
	json     jsonscan.Scanner
	event    event
}

// event is what the scanner has found in the current JSON document.
type event struct {
	begun        bool // its data has begun, but has not ended
	announcement bool
	isError      bool
	stored       bool // a response object, whose error may be an old one that a client polls
	aborted      bool
	code         int // a top-level code, which is a status only in an error
	numbered     int // a status in the error
	named        int // the status that the error's name or message stands for
}

func (s *scanner) opening() Opening { return s.opened }

// outputTokens returns the length of the output, or 0 if it is unknown. A stream without usage has
// about one event for each token.
func (s *scanner) outputTokens() int {
	if s.generated > 0 || s.framing < inName {
		return s.generated
	}
	return s.events
}

func (s *scanner) write(chunk []byte) {
	for len(chunk) > 0 {
		switch s.framing {
		case atStart:
			if chunk = bytes.TrimLeft(chunk, " \t\r\n"); len(chunk) > 0 {
				s.detect(chunk[0])
			}
		case inJSON:
			s.json.Write(chunk, responsePaths, s)
			return
		case inOpaque:
			return
		case inName:
			s.readName(chunk[0])
			chunk = chunk[1:]
		case inData, inIgnored:
			line, rest, ended := bytes.Cut(chunk, []byte("\n"))
			if s.framing == inData {
				s.json.Write(line, responsePaths, s)
			}
			if chunk = rest; ended {
				s.framing, s.nameSize = inName, 0
			}
		}
	}
}

func (s *scanner) detect(first byte) {
	switch first {
	case '{', '[':
		s.framing = inJSON
	case ':', 'd', 'e', 'i', 'r': // a comment, data, event, id or retry
		s.framing = inName
	default:
		s.framing = inOpaque
		s.produced()
	}
}

func (s *scanner) readName(c byte) {
	switch {
	case c == '\r':
	case c == '\n':
		if s.nameSize == 0 && s.event.begun { // its data was not JSON
			s.json, s.event = jsonscan.Scanner{}, event{}
			s.produced()
		}
		s.nameSize = 0
	case c == ':' && string(s.name[:s.nameSize]) == "data":
		s.framing, s.event.begun = inData, true
	case c == ':' || s.nameSize == len(s.name):
		s.framing = inIgnored
	default:
		s.name[s.nameSize] = c
		s.nameSize++
	}
}

// Value implements jsonscan.Visitor.
func (s *scanner) Value(label int, kind jsonscan.Kind, text []byte) {
	e := &s.event
	switch label {
	case labelID:
		if s.wantID && kind == jsonscan.String && ValidResponseID(string(text)) {
			s.id, s.wantID = string(text), false
		}
	case labelType:
		switch string(text) {
		case "error", "response.failed":
			e.isError = true
		case "ping", "message_start", "response.created", "response.queued", "response.in_progress":
			e.announcement = true
		case "message_stop", "response.completed", "response.incomplete":
			s.finished = true
		}
	case labelObject:
		e.isError, e.stored = e.isError || string(text) == "error", string(text) == "response"
	case labelError:
		e.isError = e.isError || kind == jsonscan.Container || kind == jsonscan.String && len(text) > 0
	case labelErrorCode:
		e.numbered, e.named = cmp.Or(e.numbered, errorNumber(text)), cmp.Or(e.named, errorStatuses[string(text)])
	case labelErrorMessage:
		if string(text) == queueFull {
			e.named = http.StatusServiceUnavailable
		}
	case labelCode:
		e.code = cmp.Or(errorNumber(text), errorStatuses[string(text)])
	case labelFinish:
		e.aborted = e.aborted || string(text) == "abort" || string(text) == "error"
		s.finished = s.finished || kind == jsonscan.String
	case labelGenerated:
		if n, ok := parseCount(text); ok {
			s.generated = n
		}
	case labelCached:
		if n, ok := parseCount(text); ok {
			s.cached, s.hasCached = n, true
		}
	}
}

// End implements jsonscan.Visitor.
func (s *scanner) End() {
	e := s.event
	s.event = event{}
	switch {
	case e.aborted:
		s.fail(cmp.Or(e.numbered, http.StatusInternalServerError))
	case e.isError && !e.stored:
		// An unknown kind of error is not held against the engine.
		s.fail(cmp.Or(e.numbered, e.named, e.code, http.StatusBadRequest))
	case e.announcement:
		s.opened = max(s.opened, OpeningAnnounced)
	default:
		s.produced()
	}
}

// produced ignores the events that close a stream after an error.
func (s *scanner) produced() {
	if s.status == 0 {
		s.output, s.opened = true, OpeningServed
		s.events++
	}
}

func (s *scanner) fail(status int) {
	if s.status != 0 {
		return
	}
	s.status, s.opened = status, OpeningServed
	if !s.output && Refusal(status) {
		s.opened = OpeningRefused
	}
}

// errorNumber returns the HTTP error status that text spells, or 0.
func errorNumber(text []byte) int {
	if n, ok := parseCount(text); ok && n >= http.StatusBadRequest && n < 600 {
		return n
	}
	return 0
}

func parseCount(text []byte) (int, bool) {
	n, err := strconv.ParseUint(string(text), 10, 31)
	return int(n), err == nil
}
