package mockengine

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"net/http"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/driver"
	"github.com/kvcluster/kvcluster/router"
)

const (
	maxRequestBytes = 32 << 20
	maxOutputTokens = 1 << 16
	// outputWord is all that the mock model generates.
	outputWord = "token"
)

type object = map[string]any

// completion is the body of /tokenize, /v1/completions and /v1/chat/completions.
type completion struct {
	Model    string          `json:"model"`
	Prompt   json.RawMessage `json:"prompt"`
	Messages []struct {
		Role, Content string
	} `json:"messages"`
	MaxTokens int    `json:"max_tokens"`
	Stream    bool   `json:"stream"`
	Salt      string `json:"cache_salt"`
}

// tokens makes one token of each word.
func (c *completion) tokens() (tokens []uint32, err error) {
	var text string
	if c.Messages != nil {
		var b strings.Builder
		for _, m := range c.Messages {
			fmt.Fprintf(&b, "<%s> %s ", m.Role, m.Content)
		}
		text = b.String() + "<assistant>"
	} else if tokens, err = router.ParseTokens(c.Prompt); err != nil {
		tokens, err = nil, json.Unmarshal(c.Prompt, &text)
	}
	for word := range strings.FieldsSeq(text) {
		tokens = append(tokens, wordToken(word))
	}
	if err != nil || len(tokens) == 0 {
		return nil, errors.New("expected messages, or a prompt of text or token IDs")
	}
	return tokens, nil
}

func wordToken(word string) uint32 { return crc32.ChecksumIEEE([]byte(word)) % (1 << 17) }

// ServeHTTP serves the part of vLLM's API that routing needs. Any model name other than the
// configured one is a LoRA adapter.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	cfg, at := s.engine.cfg, s.engine.at
	switch r.Method + " " + r.URL.Path {
	case "GET /health":
		w.WriteHeader(http.StatusOK)
	case "GET /v1/models":
		respond(w, http.StatusOK, object{"object": "list", "data": []object{{"id": cfg.Model, "object": "model"}}})
	case "GET /kv_event_sources":
		respond(w, http.StatusOK, object{"0": object{"endpoint": at.Publish, "replay_endpoint": at.Replay, "topic": s.engine.topic}})
	case "GET /metrics":
		fmt.Fprintf(w, "vllm:cache_config_info{block_size=\"%d\"} 1\n", cfg.BlockSize)
	case "POST /tokenize", "POST /v1/completions", "POST /v1/chat/completions":
		if err := s.complete(w, r); err != nil {
			respond(w, http.StatusBadRequest, object{"error": object{"message": err.Error()}})
		}
	default:
		http.NotFound(w, r)
	}
}

func (s *Server) complete(w http.ResponseWriter, r *http.Request) error {
	received := time.Now()
	var c completion
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxRequestBytes)).Decode(&c); err != nil {
		return err
	}
	tokens, err := c.tokens()
	if err != nil {
		return err
	}
	if r.URL.Path == "/tokenize" {
		respond(w, http.StatusOK, object{"tokens": tokens, "count": len(tokens)})
		return nil
	}
	output := cmp.Or(c.MaxTokens, 8)
	if output < 0 || output > maxOutputTokens {
		return fmt.Errorf("max_tokens is %d; expected 1 to %d", output, maxOutputTokens)
	}
	j := &job{ns: driver.Namespace{Salt: c.Salt}, prompt: len(tokens), tokens: tokens, done: make(chan struct{})}
	if c.Model != s.engine.cfg.Model {
		j.ns.Lora = c.Model
	}
	for token := wordToken(outputWord); len(j.tokens) < j.prompt+output; {
		j.tokens = append(j.tokens, token)
	}
	if err := s.submit(j); err != nil {
		return err
	}
	if s.OnRequest != nil {
		s.OnRequest(received)
	}
	select {
	case <-j.done:
		c.answer(w, j)
	case <-r.Context().Done():
	}
	return nil
}

// answer sends the whole output at once; a stream has one chunk.
func (c *completion) answer(w http.ResponseWriter, j *job) {
	output := len(j.tokens) - j.prompt
	text := strings.TrimSpace(strings.Repeat(outputWord+" ", output))
	kind, choice := "text_completion", object{"index": 0, "finish_reason": "length"}
	switch message := (object{"role": "assistant", "content": text}); {
	case c.Messages == nil:
		choice["text"] = text
	case c.Stream:
		kind, choice["delta"] = "chat.completion.chunk", message
	default:
		kind, choice["message"] = "chat.completion", message
	}
	body := object{"id": "mock", "object": kind, "model": c.Model, "choices": []object{choice}, "usage": object{
		"prompt_tokens": j.prompt, "completion_tokens": output, "total_tokens": len(j.tokens),
		"prompt_tokens_details": object{"cached_tokens": j.cached},
	}}
	if !c.Stream {
		respond(w, http.StatusOK, body)
		return
	}
	chunk, _ := json.Marshal(body) // strings and numbers always encode
	w.Header().Set("Content-Type", "text/event-stream")
	fmt.Fprintf(w, "data: %s\n\ndata: [DONE]\n\n", chunk)
}

func respond(w http.ResponseWriter, status int, body object) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(body) // fails only if the client is gone
}
