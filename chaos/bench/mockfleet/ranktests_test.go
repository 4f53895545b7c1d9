package mockfleet

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestOnlyRankTestsBypassTheEngine(t *testing.T) {
	for _, c := range []struct {
		path, body string
		reaches    bool
	}{
		{"/v1/completions", `{"model":"m","prompt":"a","max_tokens":1}`, false},
		{"/v1/completions", `{"model":"m","stream":true,"max_tokens":1,"prompt":"a"}`, true},
		{"/v1/completions", `{"model":"m","prompt":"a","max_tokens":2}`, true},
		{"/v1/completions", `{"model":`, true},
		{"/tokenize", `{"model":"m","prompt":"a","max_tokens":1}`, true},
	} {
		var received []byte
		engine := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { received, _ = io.ReadAll(r.Body) })
		response := httptest.NewRecorder()
		AnswerRankTests(engine).ServeHTTP(response, httptest.NewRequest(http.MethodPost, c.path, strings.NewReader(c.body)))
		if reached := string(received) == c.body; reached != c.reaches || (response.Body.Len() > 0) == c.reaches {
			t.Errorf("%s %s: the engine got %q, and the response is %q", c.path, c.body, received, response.Body)
		}
	}
}
