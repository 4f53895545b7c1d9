package mockengine

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"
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
	MaxTokens           int    `json:"max_tokens"`
	MaxCompletionTokens int    `json:"max_completion_tokens"`
	Stream              bool   `json:"stream"`
	Logprobs            any    `json:"logprobs"`
	Salt                string `json:"cache_salt"`
	Transfer            struct {
		Source PullSource `json:"remote_kv_source"`
	} `json:"kv_transfer_params"`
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
	} else if err = json.Unmarshal(c.Prompt, &tokens); err != nil {
		tokens, err = nil, json.Unmarshal(c.Prompt, &text)
	}
	for word := range bytes.FieldsSeq([]byte(text)) {
		tokens = append(tokens, wordToken(word))
	}
	if err != nil || len(tokens) == 0 {
		return nil, errors.New("expected messages, or a prompt of text or token IDs")
	}
	return tokens, nil
}

func wordToken(word []byte) uint32 { return crc32.ChecksumIEEE(word) % (1 << 17) }

// ServeHTTP serves the part of vLLM's API that routing needs. Any model name other than the
// configured one is a LoRA adapter.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if !s.awaitThaw(r.Context()) {
		return
	}
	cfg, at := s.engine.cfg, s.engine.at
	switch r.Method + " " + r.URL.Path {
	case "GET /health":
		w.WriteHeader(http.StatusOK)
	case "GET /version":
		respond(w, http.StatusOK, object{"version": "0.36.0"})
	case "GET /v1/models":
		card := object{"id": cfg.Model, "object": "model"}
		if s.peers != nil { // routers name sources only to vLLM, and only within one path of weights
			card["owned_by"] = "vllm"
			card["root"] = cfg.Model
		}
		respond(w, http.StatusOK, object{"object": "list", "data": []object{card}})
	case "GET /kv_event_sources":
		respond(w, http.StatusOK, object{"0": object{"endpoint": at.Publish, "replay_endpoint": at.Replay, "topic": s.engine.topic}})
	case "GET /metrics":
		_, _ = io.WriteString(w, s.metrics()) // fails only if the client is gone
	case "POST /tokenize", "POST /v1/completions", "POST /v1/chat/completions":
		if err := s.complete(w, r); err != nil {
			respond(w, http.StatusBadRequest, object{"error": object{"message": err.Error()}})
		}
	default: // vLLM 0.35 refuses its render routes with 403, after which vllm-router does not try /tokenize
		http.NotFound(w, r)
	}
}

// metrics returns the block size, the load gauges that routers poll, and the output. llm-d reads an untyped gauge as 0.
func (s *Server) metrics() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	pool := s.sched.pool
	admitted, waiting := s.model.Requests()
	output := s.endedOutput
	s.model.Generated(s.now, func(_, tokens int) { output += tokens })
	return fmt.Sprintf(`# TYPE vllm:cache_config_info gauge
vllm:cache_config_info{block_size="%d"} 1
# TYPE vllm:num_requests_running gauge
vllm:num_requests_running %d
# TYPE vllm:num_requests_waiting gauge
vllm:num_requests_waiting %d
# TYPE vllm:kv_cache_usage_perc gauge
vllm:kv_cache_usage_perc %g
# TYPE vllm:generation_tokens_total counter
vllm:generation_tokens_total %d
`, s.sched.cfg.BlockSize, admitted, waiting+len(s.stalled), 1-float64(pool.numFree+pool.cached)/float64(pool.capacity()), output) + s.pullMetrics()
}

func readCompletion(w http.ResponseWriter, r *http.Request) (c completion, tokens []uint32, err error) {
	if err = json.NewDecoder(http.MaxBytesReader(w, r.Body, maxRequestBytes)).Decode(&c); err == nil {
		tokens, err = c.tokens()
	}
	return c, tokens, err
}

// Render serves vLLM's /v1/completions/render with the tokenizer of a Server.
func Render(w http.ResponseWriter, r *http.Request) {
	_, tokens, err := readCompletion(w, r)
	if err != nil {
		respond(w, http.StatusBadRequest, object{"error": object{"message": err.Error()}})
		return
	}
	respond(w, http.StatusOK, []object{{"token_ids": tokens}})
}

func (s *Server) complete(w http.ResponseWriter, r *http.Request) error {
	received := time.Now()
	c, tokens, err := readCompletion(w, r)
	if batch := []string(nil); c.Logprobs != nil && json.Unmarshal(c.Prompt, &batch) == nil {
		respondWithLogprobs(w, len(batch))
		return nil
	}
	if err != nil {
		return err
	}
	if r.URL.Path == "/tokenize" {
		respond(w, http.StatusOK, object{"tokens": tokens, "count": len(tokens)})
		return nil
	}
	output := cmp.Or(c.MaxCompletionTokens, c.MaxTokens, 8)
	if output < 0 || output > maxOutputTokens {
		return fmt.Errorf("max_tokens is %d; expected 1 to %d", output, maxOutputTokens)
	}
	j := newJob(tokens, output)
	j.ns.Salt = c.Salt
	j.source = c.Transfer.Source
	if s.OnSource != nil && j.source != (PullSource{}) {
		s.OnSource(j.source)
	}
	if c.Model != s.engine.cfg.Model {
		j.ns.Lora = c.Model
	}
	if err := s.submit(j); err != nil {
		return err
	}
	if s.OnRequest != nil {
		s.OnRequest(received)
	}
	c.reply(r.Context(), w, j)
	s.abort(j)
	return nil
}

// respondWithLogprobs serves the batch by which routers compare the weights of engines. Its prompts are too short to be
// cached, so the scheduler does not see them.
func respondWithLogprobs(w http.ResponseWriter, prompts int) {
	var choices []object
	for i := range prompts {
		choices = append(choices, object{"index": i, "text": outputWord, "logprobs": object{"top_logprobs": []object{{outputWord: 0}}}})
	}
	respond(w, http.StatusOK, object{"id": "mock", "object": "text_completion", "choices": choices})
}

func newJob(prompt []uint32, output int) *job {
	return &job{prompt: len(prompt), tokens: append(prompt, slices.Repeat([]uint32{wordToken([]byte(outputWord))}, output)...)}
}

// reply waits for the output. A stream sends its headers at once, as vLLM does, one chunk
// with the first token, and one with the rest.
func (c *completion) reply(ctx context.Context, w http.ResponseWriter, j *job) {
	reached := func(step chan struct{}) bool {
		select {
		case <-step:
			return true
		case <-ctx.Done():
			return false
		}
	}
	rest := strings.Repeat(" "+outputWord, len(j.tokens)-j.prompt-1)
	if !c.Stream {
		if reached(j.done) {
			respond(w, http.StatusOK, c.body(outputWord+rest, j))
		}
		return
	}
	send := func(body object, end string) {
		chunk, _ := json.Marshal(body) // strings and numbers always encode
		fmt.Fprintf(w, "data: %s\n\n%s", chunk, end)
	}
	flush := http.NewResponseController(w).Flush
	w.Header().Set("Content-Type", "text/event-stream")
	if flush() != nil || !reached(j.first) {
		return
	}
	send(c.body(outputWord, nil), "")
	if flush() == nil && reached(j.done) {
		send(c.body(rest, j), "data: [DONE]\n\n")
	}
}

// body is a response or a chunk. finished is nil if more chunks follow.
func (c *completion) body(text string, finished *job) object {
	kind, choice := "text_completion", object{"index": 0, "finish_reason": nil}
	switch message := (object{"role": "assistant", "content": text}); {
	case c.Messages == nil:
		choice["text"] = text
	case c.Stream:
		kind, choice["delta"] = "chat.completion.chunk", message
	default:
		kind, choice["message"] = "chat.completion", message
	}
	body := object{"id": "mock", "object": kind, "model": c.Model, "choices": []object{choice}}
	if j := finished; j != nil {
		choice["finish_reason"], body["usage"] = "length", object{
			"prompt_tokens": j.prompt, "completion_tokens": len(j.tokens) - j.prompt, "total_tokens": len(j.tokens),
			"prompt_tokens_details": object{"cached_tokens": j.cached},
		}
	}
	return body
}

func respond(w http.ResponseWriter, status int, body any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(body) // fails only if the client is gone
}
