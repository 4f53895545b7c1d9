package request

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"strconv"
	"time"
)

// Error is a response that a front end sends in place of an engine's.
type Error struct {
	Status int
	Body   []byte // JSON
	Code   string // as in the body; "" for an engine's rejection of a key
	// RetryAfter is when the client should send the request again; 0 = unknown.
	RetryAfter time.Duration
	// Expected marks the refusal of a low-priority request by a full fleet. It is no failure, and raises no alert.
	Expected bool
}

// NewError returns an error that both OpenAI's and Anthropic's clients can read. The text may go to a client that
// no engine has authenticated, so it must not name workers or models.
func NewError(status int, code, format string, args ...any) *Error {
	kind := "invalid_request_error"
	if status >= http.StatusInternalServerError {
		kind = "server_error"
	}
	body, _ := json.Marshal(map[string]any{ // strings always encode
		"type": "error", "error": map[string]string{"message": fmt.Sprintf(format, args...), "type": kind, "code": code},
	})
	return &Error{Status: status, Body: append(body, '\n'), Code: code}
}

// ErrCanceled means that the client has left.
var ErrCanceled = NewError(http.StatusServiceUnavailable, "canceled", "the request was canceled")

// UnlessCanceled returns ErrCanceled if ctx has ended, and otherwise e. A client that left then does not count as
// refused.
func UnlessCanceled(ctx context.Context, e *Error) *Error {
	if ctx.Err() != nil {
		return ErrCanceled
	}
	return e
}

// Header returns the headers of the error's response.
func (e *Error) Header() http.Header {
	h := http.Header{"Content-Type": {"application/json"}}
	if e.RetryAfter > 0 {
		h.Set("Retry-After", strconv.Itoa(int(e.RetryAfter.Round(time.Second).Seconds())))
	}
	return h
}

// Write sends the error as an HTTP response.
func (e *Error) Write(w http.ResponseWriter) {
	maps.Copy(w.Header(), e.Header())
	w.WriteHeader(e.Status)
	_, _ = w.Write(e.Body) // fails only if the client is gone
}
