package server

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/server/internal/query"
)

// slowWriter simulates a client that does not read its response.
type slowWriter struct {
	*httptest.ResponseRecorder
	reads chan struct{}
	once  sync.Once
	stuck chan struct{}
}

func (w *slowWriter) Write(b []byte) (int, error) {
	w.once.Do(func() { close(w.stuck) })
	<-w.reads
	return w.ResponseRecorder.Write(b)
}

// A client that does not read its response does not block other queries.
func TestUnreadResponseDoesNotBlockQueries(t *testing.T) {
	for _, path := range []string{"/query", "/explain"} {
		s := setup(t, Config{MaxConcurrentQueries: 1, QueueTimeout: 50 * time.Millisecond})
		s.register("1", 0)
		body := `{"model_name":"m","instance_id":"1","token_ids":[1,2,3,4,5,6,7,8]}`
		w := &slowWriter{ResponseRecorder: httptest.NewRecorder(), reads: make(chan struct{}), stuck: make(chan struct{})}
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			req := httptest.NewRequest(http.MethodPost, path, strings.NewReader(body))
			req.Header.Set("Content-Type", "application/json")
			s.router.Handler().ServeHTTP(w, req)
		}()
		<-w.stuck
		if other := s.post("/query", body); other.status != http.StatusOK {
			t.Errorf("%s: a query beside an unread answer: %d %s", path, other.status, other.body)
		}
		close(w.reads)
		<-ended
	}
}

// Ignored type errors cost constant time each, even if every field of a large body has one.
func TestIgnoredTypeErrorsTakeLinearTime(t *testing.T) {
	s := setup(t, Config{})
	s.register("1", 0)
	took := func(n int) time.Duration {
		body := "{" + strings.Repeat(`"lora_id":[],`, n) + `"model_name":"m","token_ids":[1]}`
		start := processCPU(t)
		s.mustPost("/query", body, http.StatusOK)
		return processCPU(t) - start
	}
	var apart time.Duration
	for range 80 {
		apart += took(1000)
	}
	if d := took(80_000); d > 8*apart { // 1 MiB; rescanning the body for each error would take 80 times as long
		t.Errorf("%v for 80,000 faults in one body, and %v in 80 bodies", d, apart)
	}
}

// /register_peer bounds the length and the number of peer URLs.
func TestPeersAreBounded(t *testing.T) {
	s := setup(t, Config{})
	post := func(url string) int { return s.post("/register_peer", `{"url":"`+url+`"}`).status }
	if code := post(strings.Repeat("x", query.MaxName+1)); code != http.StatusBadRequest {
		t.Errorf("a long address: %d", code)
	}
	for i := range maxPeers {
		if code := post("http://" + strings.Repeat("p", i+1)); code != http.StatusCreated {
			t.Fatalf("peer %d: %d", i, code)
		}
	}
	if code := post("http://one-more"); code != http.StatusConflict {
		t.Errorf("one more: %d", code)
	}
}
