package upstream

import (
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// sglang is an SGLang whose /server_info waits for its scheduler, unlike its model list.
type sglang struct {
	listed, own string
	down, busy  bool
}

func (s *sglang) RoundTrip(r *http.Request) (*http.Response, error) {
	body := fmt.Sprintf(`{"data":[{"id":%q,"owned_by":"sglang"}]}`, s.listed)
	switch {
	case s.down:
		return nil, syscall.ECONNRESET
	case r.URL.Path == "/server_info" && s.busy:
		<-r.Context().Done()
		return nil, r.Context().Err()
	case r.URL.Path == "/server_info":
		body = fmt.Sprintf(`{"served_model_name":%q}`, s.own)
	}
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(body))}, nil
}

// An engine that was down gets no request until its models are listed.
func TestSGLangIsListedAfterAnOutage(t *testing.T) {
	for name, c := range map[string]struct{ before, after sglang }{
		"busy with other routers' requests": {sglang{listed: "m", own: "m"}, sglang{listed: "m", own: "m", busy: true}},
		"started with its updated weights":  {sglang{listed: "/step-2", own: "m"}, sglang{listed: "/step-2", own: "/step-2"}},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := c.before
			cfg := &Config{Transport: &s, ProbeTimeout: 2 * time.Second, Warn: func(string, ...any) {}, Relisted: func(*Engine, bool) {}}
			e := New(t.Context(), &url.URL{Scheme: "http", Host: "engine"}, cfg)
			defer e.Stop()
			if err := e.ListModels(); err != nil {
				t.Fatal(err)
			}
			s.down = true
			if e.Probe(false) == nil {
				t.Fatal("the probe has passed")
			}
			s = c.after
			if err := e.ListModels(); err != nil || e.BaseModel().ID != s.own {
				t.Errorf("%s: the model is %q, with the error %v", name, e.BaseModel().ID, err)
			}
		})
	}
}
