package routebench

import (
	"bytes"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/tidwall/gjson"
)

// tokenizeTime is fitted to the CPU time of vLLM 0.35's /tokenize with SmolLM2's tokenizer, from 2,300
// to 104,000 tokens. It is added to a request's wait, because the engines' clocks are paused during routing.
func tokenizeTime(tokens int) time.Duration {
	return 5*time.Millisecond + time.Duration(tokens)*4400*time.Nanosecond
}

// tokenizing finds out whether a router has the request under way tokenized before it forwards it.
// A refresh of an earlier request does not count, because no client waits for it.
type tokenizing struct {
	mu   sync.Mutex
	body []byte
	seen bool
}

func (t *tokenizing) expect(body []byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.body, t.seen = body, false
}

// awaited must be called before the request has any output, which may start its own refresh.
func (t *tokenizing) awaited() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.seen
}

func (t *tokenizing) watch(engine http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/tokenize" {
			call, _ := io.ReadAll(r.Body) // the engine rejects a part
			r.Body = io.NopCloser(bytes.NewReader(call))
			t.mu.Lock()
			t.seen = t.seen || lastMessage(call) == lastMessage(t.body)
			t.mu.Unlock()
		}
		engine.ServeHTTP(w, r)
	})
}

// lastMessage identifies a chat, however a router has encoded it.
func lastMessage(body []byte) string {
	messages := gjson.GetBytes(body, "messages").Array()
	if len(messages) == 0 {
		return ""
	}
	return messages[len(messages)-1].Get("content").Str
}
