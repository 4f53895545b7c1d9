// Package engineapi calls the HTTP APIs of vLLM and SGLang: model lists, tokenization and
// the description of their event publishers.
package engineapi

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/indexer/bounded"
)

var (
	// ErrNoResponse is wrapped when an engine sent no HTTP response.
	ErrNoResponse = errors.New("no response")
	// ErrUnauthorized is wrapped when an engine refused the API key, or the lack of one.
	ErrUnauthorized = errors.New("HTTP 401: the engine requires a valid API key")
	// ErrExpectsTLS is wrapped when an HTTPS server received plain HTTP, and said so as Go's does.
	ErrExpectsTLS = errors.New("HTTP 400: the port expects HTTPS")
	errNoRoute    = errors.New("HTTP 404")
)

const (
	maxResponse  = 32 << 20
	maxErrorBody = 4 << 10
)

// Engine is the HTTP server of one engine. Redirects are not followed.
type Engine struct {
	URL           *url.URL
	Authorization string      // header value; "" = none
	Header        http.Header // further request headers
	Transport     http.RoundTripper
	// Reserve is asked for the memory of token IDs as they arrive; nil = no limit.
	Reserve func(bytes int) bool
	// Ports is for Describe, if the engine reports no publishers.
	Ports Ports
	// Server receives the Server header of each response; nil = the header is not needed.
	Server *string
	// RenderRefused is called when the engine refuses a render route without which requests have no scores. It may
	// be nil.
	RenderRefused func(path string, engine *url.URL)
}

// Bearer returns the Authorization value for the current API key, or "" if key is nil.
func Bearer(key func() string) string {
	if key == nil {
		return ""
	}
	return "Bearer " + key()
}

// StatusError is an engine's error response.
type StatusError struct {
	Status int
	Body   []byte // may quote a prompt, so it is kept out of the error's message
}

func (e *StatusError) Error() string {
	if e.Status == http.StatusUnauthorized {
		return ErrUnauthorized.Error()
	}
	if e.Is(ErrExpectsTLS) {
		return ErrExpectsTLS.Error()
	}
	return fmt.Sprint("HTTP ", e.Status)
}

// Is matches errNoRoute, ErrUnauthorized and ErrExpectsTLS.
func (e *StatusError) Is(target error) bool {
	switch target {
	case errNoRoute:
		return e.Status == http.StatusNotFound
	case ErrUnauthorized:
		return e.Status == http.StatusUnauthorized
	case ErrExpectsTLS:
		return e.Status == http.StatusBadRequest && bytes.HasPrefix(e.Body, []byte("Client sent an HTTP request to an HTTPS server"))
	}
	return false
}

// StatusOf returns the status of the error response in err, or 0.
func StatusOf(err error) int {
	if e, ok := errors.AsType[*StatusError](err); ok {
		return e.Status
	}
	return 0
}

// Model is an entry of /v1/models.
type Model struct {
	ID        string `json:"id"`
	Parent    string `json:"parent"` // set for a LoRA adapter
	Root      string `json:"root"`   // the path of the weights; SGLang repeats the ID
	Owner     string `json:"owned_by"`
	MaxTokens int    `json:"max_model_len"`
	// JSON is the whole entry.
	JSON json.RawMessage `json:"-"`
}

// UnmarshalJSON implements json.Unmarshaler.
func (m *Model) UnmarshalJSON(raw []byte) error {
	type plain Model
	m.JSON = bytes.Clone(raw)
	return json.Unmarshal(raw, (*plain)(m))
}

// Models lists the engine's model names and loaded adapters.
func (e Engine) Models(ctx context.Context) ([]Model, error) {
	var list struct {
		Data []Model `json:"data"`
	}
	err := e.call(ctx, "/v1/models", nil, &list)
	return list.Data, err
}

// Settings is what routing needs of an SGLang server's settings.
type Settings struct {
	Role         string `json:"disaggregation_mode"` // "prefill", "decode", or "null" for none
	Version      string `json:"version"`
	AdapterSlots int    `json:"max_device_loras"` // 0 = unknown
}

// Settings reads /server_info.
func (e Engine) Settings(ctx context.Context) (Settings, error) {
	var info struct {
		Settings
		OldSlots int `json:"max_loras_per_batch"` // the name in earlier versions
	}
	err := e.call(ctx, "/server_info", nil, &info)
	info.AdapterSlots = max(info.AdapterSlots, info.OldSlots, 0)
	return info.Settings, err
}

// Sleeping reads vLLM's /is_sleeping, which exists wherever /sleep does. The result maySleep says whether the
// engine has that route.
func (e Engine) Sleeping(ctx context.Context) (sleeping, maySleep bool, err error) {
	text, err := e.Fetch(ctx, "/is_sleeping", nil)
	state := gjson.GetBytes(text, "is_sleeping")
	return state.Bool(), state.Exists(), err
}

// Check sends a GET, or a POST if there is a body, and returns nil for status 200.
func (e Engine) Check(ctx context.Context, path string, body any) error {
	return e.send(ctx, path, body, func(response io.Reader) error {
		_, err := io.Copy(io.Discard, response)
		return err
	})
}

// Fetch is Check, and also returns the response.
func (e Engine) Fetch(ctx context.Context, path string, body any) (text []byte, err error) {
	err = e.send(ctx, path, body, func(response io.Reader) error {
		text, err = bounded.ReadAll(response, maxResponse)
		return err
	})
	return text, err
}

// call is Check, and decodes the JSON response into out.
func (e Engine) call(ctx context.Context, path string, body, out any) error {
	return e.send(ctx, path, body, func(response io.Reader) error {
		raw, err := bounded.ReadAll(response, maxResponse)
		if err != nil {
			return err
		}
		return json.Unmarshal(raw, out)
	})
}

// send calls exchange with body encoded as JSON. A nil body sends a GET.
func (e Engine) send(ctx context.Context, path string, body any, read func(io.Reader) error) error {
	var parts []string
	if body != nil {
		payload, err := json.Marshal(body)
		if err != nil {
			return err
		}
		parts = []string{string(payload)}
	}
	return e.exchange(ctx, path, parts, read)
}

// exchange sends a GET, or a POST of the concatenated parts, and passes a successful response to read. The context
// bounds the time, and read must bound its own memory.
func (e Engine) exchange(ctx context.Context, path string, parts []string, read func(io.Reader) error) error {
	method := http.MethodGet
	address := e.URL.String() + path
	if parts != nil {
		method = http.MethodPost
	}
	req, err := http.NewRequestWithContext(ctx, method, address, nil)
	if err != nil {
		return err
	}
	if parts != nil {
		req.Header.Set("Content-Type", "application/json")
		req.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(concatenate(parts)), nil }
		req.Body = io.NopCloser(concatenate(parts))
		for _, part := range parts {
			req.ContentLength += int64(len(part))
		}
	}
	maps.Copy(req.Header, e.Header)
	if e.Authorization != "" {
		req.Header.Set("Authorization", e.Authorization)
	}
	res, err := e.Transport.RoundTrip(req)
	if err != nil {
		return fmt.Errorf("%s %s: %w: %w", method, address, ErrNoResponse, err)
	}
	defer res.Body.Close()
	if e.Server != nil {
		*e.Server = res.Header.Get("Server")
	}
	if res.StatusCode == http.StatusOK {
		err = read(res.Body)
	} else {
		text, _ := io.ReadAll(io.LimitReader(res.Body, maxErrorBody)) // the status is the result
		err = &StatusError{res.StatusCode, text}
	}
	if err != nil {
		return fmt.Errorf("%s %s: %w", method, address, err)
	}
	return nil
}

// concatenate returns a reader without a WriteTo method, because that of MultiReader allocates 32 KiB in each call.
func concatenate(parts []string) io.Reader {
	readers := make([]io.Reader, len(parts))
	for i, part := range parts {
		readers[i] = strings.NewReader(part)
	}
	return struct{ io.Reader }{io.MultiReader(readers...)}
}
