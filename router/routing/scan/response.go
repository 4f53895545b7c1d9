package scan

import (
	"bytes"
	"cmp"
	"net/http"
	"strconv"

	"github.com/kvcluster/kvcluster/router/routing/request"
)

// Opening says how a response with a successful status begins. An engine sends that status before it admits a
// streamed request, so a refusal of such a request can only appear in the body.
type Opening int

const (
	// Pending means that nothing but keep-alive comments has arrived.
	Pending Opening = iota
	// Announced means that events have arrived, but only those that an engine sends before the prefill, and at most
	// an empty first chunk.
	Announced
	// Refused means that the body reported 429 or 503 before any output. This state is final.
	Refused
	// Served means that output, or an error other than a refusal, came first. This state is final.
	Served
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
	labelCacheRead
	labelCacheWritten
	labelInput
	labelGenerated
	labelText
	labelToolCall
	labelRole
	labelSequence
)

// responsePaths are the only places that the scanner reads. Elsewhere, a response may hold JSON that the model or
// the client chose, such as the input of a tool call, which must not be taken for usage or an error.
var responsePaths = NewPaths(map[string]int{
	"id":          labelID,
	"response.id": labelID,
	"type":        labelType,
	"object":      labelObject,
	"code":        labelCode,

	"sequence_number":       labelSequence,
	"choices.[].delta.role": labelRole,

	"error":                  labelError,
	"error.code":             labelErrorCode,
	"error.type":             labelErrorCode,
	"response.error":         labelError,
	"response.error.code":    labelErrorCode,
	"response.error.message": labelErrorMessage,

	"choices.[].finish_reason":            labelFinish,
	"meta_info.finish_reason.type":        labelFinish,
	"meta_info.finish_reason.status_code": labelErrorCode,

	"usage.prompt_tokens_details.cached_tokens":         labelCached,
	"usage.input_tokens_details.cached_tokens":          labelCached,
	"response.usage.input_tokens_details.cached_tokens": labelCached,
	"usage.cache_read_input_tokens":                     labelCacheRead,
	"message.usage.cache_read_input_tokens":             labelCacheRead,
	"meta_info.cached_tokens":                           labelCached,

	"usage.prompt_tokens":                       labelInput,
	"usage.input_tokens":                        labelInput,
	"response.usage.input_tokens":               labelInput,
	"message.usage.input_tokens":                labelInput,
	"meta_info.prompt_tokens":                   labelInput,
	"usage.cache_creation_input_tokens":         labelCacheWritten,
	"message.usage.cache_creation_input_tokens": labelCacheWritten,

	"usage.completion_tokens":      labelGenerated,
	"usage.output_tokens":          labelGenerated,
	"response.usage.output_tokens": labelGenerated,
	"meta_info.completion_tokens":  labelGenerated,

	"choices.[].text":                                   labelText,
	"choices.[].delta.content":                          labelText,
	"choices.[].delta.reasoning":                        labelText,
	"choices.[].delta.reasoning_content":                labelText,
	"choices.[].delta.tool_calls.[].function.arguments": labelText,
	"choices.[].delta.tool_calls.[]":                    labelToolCall,
})

// errorStatuses translates the errors of the Anthropic and Responses APIs, which have no number.
var errorStatuses = map[string]int{
	"rate_limit_error":    http.StatusTooManyRequests,
	"rate_limit_exceeded": http.StatusTooManyRequests,
	"overloaded_error":    http.StatusServiceUnavailable,
	"api_error":           http.StatusInternalServerError,
	"server_error":        http.StatusInternalServerError,
	"internal_error":      http.StatusInternalServerError,
	"InternalServerError": http.StatusInternalServerError,
}

// queueFull is SGLang's message for a refusal. In the Responses API, only this text tells a refusal from a
// failure.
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

// Response extracts what routing needs from a response that passes by in chunks: a JSON
// document or a stream of server-sent events.
type Response struct {
	Dialect request.Dialect // of the engine
	WantID  bool            // cleared when ID is set
	ID      string

	Cached    int // the last count of cached tokens
	HasCached bool
	Generated int  // the last count of output tokens
	Finished  bool // an event has marked the end of the output

	Events  int // events with output; the first one ends the prefill
	Status  int // of the first error that the body reports; 0 = none
	Opening Opening

	NextSequence int // the sequence number for the next event of the Responses API

	input int // the last count of prompt tokens
	// The Messages API counts tokens that were read from the cache or written to it apart from its input tokens.
	cacheRead, cacheWritten int

	text     int // bytes of output
	toolCall bool
	framing  framing
	name     [len("event")]byte
	nameSize int
	json     JSON
	event    event
}

// event is what the scanner has found in the current JSON document.
type event struct {
	begun        bool // the event's data has begun, but has not ended
	announcement bool
	mayBeEmpty   bool // the event is of a kind that has no content unless it has text, a tool call or an end
	isError      bool
	stored       bool // the document is a response object, whose error may be an old one that a client polls for
	aborted      bool
	text         int // bytes of output
	code         int // a top-level code, which is a status only in an error
	numbered     int // a status in the error
	named        int // the status that the error's name or message stands for
}

const (
	bytesPerToken = 4
	// A first event with more than maxFirstText bytes of text cannot be the output of one forward pass.
	maxFirstText = 64
)

// OutputTokens returns the length of the output, or 0 if it is unknown. Without usage, it estimates the length
// from the bytes of text. The number of events would not do, because it depends on the engine.
func (s *Response) OutputTokens() int {
	return cmp.Or(s.Generated, (s.text+bytesPerToken-1)/bytesPerToken)
}

// PromptTokens returns the engine's count of the whole prompt, or 0 if it gave none.
func (s *Response) PromptTokens() int {
	if s.input+s.cacheWritten == 0 {
		return 0
	}
	return s.input + s.cacheRead + s.cacheWritten
}

// Buffered reports whether a parser in the engine or a gateway has held earlier tokens back, so that the first
// output came later than the first token. Call it at the first output.
func (s *Response) Buffered() bool { return s.text > maxFirstText || s.toolCall }

// Write scans the next chunk of an engine's response body, and updates s with the token counts, errors and progress
// that the chunk reports. A chunk may end anywhere, even inside a JSON value.
func (s *Response) Write(chunk []byte) {
	for len(chunk) > 0 {
		switch s.framing {
		case atStart:
			chunk = bytes.TrimLeft(chunk, " \t\r\n")
			if len(chunk) > 0 {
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
			chunk = rest
			if ended {
				s.framing = inName
				s.nameSize = 0
			}
		}
	}
}

func (s *Response) detect(first byte) {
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

func (s *Response) readName(c byte) {
	switch {
	case c == '\r':
	case c == '\n':
		if s.nameSize == 0 && s.event.begun { // the event's data was not JSON
			s.json = JSON{}
			s.event = event{}
			s.produced()
		}
		s.nameSize = 0
	case c == ':' && string(s.name[:s.nameSize]) == "data":
		s.framing = inData
		s.event.begun = true
	case c == ':' || s.nameSize == len(s.name):
		s.framing = inIgnored
	default:
		s.name[s.nameSize] = c
		s.nameSize++
	}
}

// Value implements Visitor. It records a JSON value that was found at one of responsePaths.
func (s *Response) Value(label int, kind Kind, text []byte) {
	e := &s.event
	switch label {
	case labelID:
		if s.WantID && kind == String && request.ValidResponseID(string(text)) {
			s.ID = string(text)
			s.WantID = false
		}
	case labelType:
		switch string(text) {
		case "error", "response.failed":
			e.isError = true
		case "message_start":
			e.announcement = !s.Dialect.Has(request.StartsAfterPrefill)
			e.mayBeEmpty = true
		case "ping", "response.created", "response.queued", "response.in_progress":
			e.announcement = true
		case "message_stop", "response.completed", "response.incomplete":
			s.Finished = true
		}
	case labelObject:
		e.isError = e.isError || string(text) == "error"
		e.stored = string(text) == "response"
	case labelError:
		hasContent := kind == Object || kind == Array || kind == String && len(text) > 0
		e.isError = e.isError || hasContent
	case labelErrorCode:
		e.numbered = cmp.Or(e.numbered, errorNumber(text))
		e.named = cmp.Or(e.named, errorStatuses[string(text)])
	case labelErrorMessage:
		if string(text) == queueFull {
			e.named = http.StatusServiceUnavailable
		}
	case labelCode:
		e.code = cmp.Or(errorNumber(text), errorStatuses[string(text)])
	case labelFinish:
		e.aborted = e.aborted || string(text) == "abort" || string(text) == "error"
		s.Finished = s.Finished || kind == String
	case labelText:
		if kind == String { // some engines repeat the reasoning under both names
			e.text = max(e.text, s.json.Length())
			e.mayBeEmpty = true
		}
	case labelRole:
		e.mayBeEmpty = true
	case labelToolCall:
		s.toolCall = true
	default:
		if n, ok := parseCount(text); ok {
			s.count(label, n)
		}
	}
}

func (s *Response) count(label, tokens int) {
	switch label {
	case labelSequence:
		s.NextSequence = tokens + 1
	case labelGenerated:
		s.Generated = tokens
	case labelInput:
		s.input = tokens
	case labelCacheWritten:
		s.cacheWritten = tokens
	case labelCacheRead:
		s.cacheRead = tokens
		fallthrough
	case labelCached:
		s.Cached = tokens
		s.HasCached = true
	}
}

// End implements Visitor. It counts the JSON document that has just ended as an error, an announcement or output.
func (s *Response) End() {
	e := s.event
	s.event = event{}
	s.text += e.text
	switch {
	case e.aborted:
		s.fail(cmp.Or(e.numbered, http.StatusInternalServerError))
	case e.isError && !e.stored:
		// An unknown kind of error is not held against the engine.
		s.fail(cmp.Or(e.numbered, e.named, e.code, http.StatusBadRequest))
	case e.announcement:
		s.Opening = max(s.Opening, Announced)
	case s.Events == 0 && s.Status == 0 && e.mayBeEmpty && s.text == 0 && !s.toolCall && !s.Finished:
		s.Opening = Announced // an empty first chunk ends the prefill, but gives the client nothing
		s.Events++
	default:
		s.produced()
	}
}

// produced counts an event with output. The events that close a stream after an error do not count.
func (s *Response) produced() {
	if s.Status == 0 {
		s.Opening = Served
		s.Events++
	}
}

func (s *Response) fail(status int) {
	if s.Status != 0 {
		return
	}
	s.Status = status
	if s.Opening != Served && Refusal(status) {
		s.Opening = Refused
	} else {
		s.Opening = Served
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

// Refusal reports whether a status means that the engine did not admit the request, so that
// another engine may be tried.
func Refusal(status int) bool {
	return status == http.StatusTooManyRequests || status == http.StatusServiceUnavailable
}

// ServerError reports whether a status means that the engine failed at a request which it admitted.
func ServerError(status int) bool {
	return status >= http.StatusInternalServerError && status != http.StatusNotImplemented && !Refusal(status)
}
