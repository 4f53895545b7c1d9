package mockfleet

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
)

// maxRankTestBytes bounds the body of a router's one-token test.
const maxRankTestBytes = 256

// AnswerRankTests responds to a router's own one-token completions, so that only a benchmark's
// requests reach the engine. A mock stream is silent between its first and last token, which
// makes a router test the rank. A real engine would be sending tokens, and would not be tested.
func AnswerRankTests(engine http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/v1/completions" || r.ContentLength <= 0 || r.ContentLength > maxRankTestBytes {
			engine.ServeHTTP(w, r)
			return
		}
		body, err := io.ReadAll(r.Body)
		var request struct {
			Stream    bool `json:"stream"`
			MaxTokens int  `json:"max_tokens"`
		}
		if err == nil && json.Unmarshal(body, &request) == nil && !request.Stream && request.MaxTokens == 1 {
			w.Header().Set("Content-Type", "application/json")
			_, _ = io.WriteString(w, `{"choices":[{"index":0,"text":"a","finish_reason":"length"}]}`) // the router may have left
			return
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		engine.ServeHTTP(w, r)
	})
}
