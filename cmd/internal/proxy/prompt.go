package proxy

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"

	"github.com/kvcluster/kvcluster/cmd/internal/engineapi"
	"github.com/kvcluster/kvcluster/router"
)

const (
	chatPath        = "/v1/chat/completions"
	completionsPath = "/v1/completions"
	// bytesPerToken estimates the length of a prompt that was not tokenized.
	bytesPerToken = 4
)

// fields is a request body. Values stay raw because the engine validates them.
type fields map[string]json.RawMessage

// text returns a string field, or "" if it is absent or has another type.
func (f fields) text(name string) (s string) {
	_ = json.Unmarshal(f[name], &s)
	return s
}

// chatFields are the fields of a chat request that affect its tokens.
var chatFields = []string{
	"model", "messages", "tools", "tool_choice", "documents", "response_format", "reasoning_effort", "chat_template", "chat_template_kwargs",
	"add_generation_prompt", "continue_final_message", "add_special_tokens", "mm_processor_kwargs", "media_io_kwargs",
}

// errNoPrompt marks a request without a single prompt, such as a batch or an embedding.
var errNoPrompt = errors.New("no single prompt")

// tokenizeRequest returns either the prompt's token IDs or the /tokenize body that yields them.
func tokenizeRequest(path string, f fields) (tokens []uint32, body fields, err error) {
	body, names := fields{}, chatFields
	switch path {
	case chatPath:
	case completionsPath:
		prompt := f["prompt"]
		if tokens, err := router.ParseTokens(prompt); err == nil && len(tokens) > 0 {
			return tokens, nil, nil
		}
		var batch []json.RawMessage
		if json.Unmarshal(prompt, &batch) == nil && len(batch) == 1 {
			prompt = batch[0]
			if tokens, err := router.ParseTokens(prompt); err == nil && len(tokens) > 0 {
				return tokens, nil, nil
			}
		}
		if len(prompt) == 0 || prompt[0] != '"' {
			return nil, nil, errNoPrompt
		}
		body["prompt"], names = prompt, []string{"model", "add_special_tokens"}
	default:
		return nil, nil, errNoPrompt
	}
	for _, name := range names {
		if value, ok := f[name]; ok {
			body[name] = value
		}
	}
	return nil, body, nil
}

// tokenize returns the prompt's tokens. Tokenizing has no side effects, so an engine that
// does not respond is replaced by another while time remains.
func (p *Proxy) tokenize(r *http.Request, f fields, targets []*target) ([]uint32, error) {
	tokens, body, err := tokenizeRequest(r.URL.Path, f)
	if body == nil {
		return tokens, err
	}
	ctx, cancel := context.WithTimeout(r.Context(), p.cfg.TokenizeTimeout)
	defer cancel()
	tried := map[*engine]bool{}
	for range maxAttempts {
		usable := preferred(targets, tried)
		if len(usable) == 0 {
			break
		}
		e := usable[p.turn.Add(1)%uint32(len(usable))].engine
		tried[e] = true
		tokens, err = p.api(e, r.Header.Get("Authorization")).Tokenize(ctx, body)
		if !errors.Is(err, engineapi.ErrNoResponse) || ctx.Err() != nil {
			break
		}
		e.fail()
	}
	return tokens, err
}
