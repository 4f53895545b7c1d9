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
	"net/http"
	"net/url"

	"github.com/kvcluster/kvcluster/router"
)

var (
	// ErrNoResponse is wrapped when an engine sent no HTTP response.
	ErrNoResponse = errors.New("no response")
	// ErrUnauthorized is wrapped when an engine refused the API key, or the lack of one.
	ErrUnauthorized = errors.New("HTTP 401: the engine requires a valid API key")
	errNoRoute      = errors.New("HTTP 404")
)

// maxResponse fits the token IDs of a few million tokens.
const maxResponse = 32 << 20

// Engine is the HTTP server of one engine. Redirects are not followed.
type Engine struct {
	URL           *url.URL
	Authorization string // header value; "" = none
	Transport     http.RoundTripper
}

// Bearer returns the Authorization value for an API key, or "" for no key.
func Bearer(key string) string {
	if key == "" {
		return ""
	}
	return "Bearer " + key
}

// Model is an entry of /v1/models.
type Model struct {
	ID     string `json:"id"`
	Parent string `json:"parent"` // set for a LoRA adapter
}

// Models lists the engine's model names and loaded adapters.
func (e Engine) Models(ctx context.Context) ([]Model, error) {
	var list struct{ Data []Model }
	err := e.call(ctx, "/v1/models", nil, &list)
	return list.Data, err
}

// Tokenize posts a body with prompt or messages to /tokenize. It returns at least one token.
func (e Engine) Tokenize(ctx context.Context, body any) ([]uint32, error) {
	var out struct{ Tokens json.RawMessage }
	if err := e.call(ctx, "/tokenize", body, &out); err != nil {
		return nil, err
	}
	tokens, err := router.ParseTokens(out.Tokens)
	if err != nil || len(tokens) == 0 {
		return nil, fmt.Errorf("POST %s/tokenize: no token IDs in the response", e.URL)
	}
	return tokens, nil
}

// call sends a GET, or a POST if there is a body. out is a *[]byte or a JSON destination.
func (e Engine) call(ctx context.Context, path string, body, out any) error {
	method, address := http.MethodGet, e.URL.String()+path
	var payload []byte
	if body != nil {
		var err error
		if payload, err = json.Marshal(body); err != nil {
			return err
		}
		method = http.MethodPost
	}
	req, err := http.NewRequestWithContext(ctx, method, address, bytes.NewReader(payload))
	if err != nil {
		return err
	}
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	if e.Authorization != "" {
		req.Header.Set("Authorization", e.Authorization)
	}
	res, err := e.Transport.RoundTrip(req)
	if err != nil {
		return fmt.Errorf("%s %s: %w: %w", method, address, ErrNoResponse, err)
	}
	defer res.Body.Close()
	raw, err := io.ReadAll(io.LimitReader(res.Body, maxResponse))
	switch text, wantsText := out.(*[]byte); {
	case err != nil:
	case res.StatusCode == http.StatusNotFound:
		err = errNoRoute
	case res.StatusCode == http.StatusUnauthorized:
		err = ErrUnauthorized
	case res.StatusCode != http.StatusOK: // the body may quote a prompt, so it stays out of logs
		err = fmt.Errorf("HTTP %d", res.StatusCode)
	case wantsText:
		*text = raw
	default:
		err = json.Unmarshal(raw, out)
	}
	if err != nil {
		return fmt.Errorf("%s %s: %w", method, address, err)
	}
	return nil
}
