package mockengine

import (
	"context"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/transport/transporttest"
)

func TestServerQueuesPrefillsAndReusesThoseAhead(t *testing.T) {
	s, err := NewServer(Config{BlockSize: 10, Capacity: 100, PrefillRate: 100, DecodeRate: 1, PrefillChunk: 200}, transporttest.NewNetwork(transporttest.NetworkConfig{}))
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	var got []Progress
	s.OnProgress = func(p Progress) { got = append(got, p) }
	for _, tokens := range []int{200, 300} {
		if err := s.Submit(make([]uint32, tokens), 5); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := s.Advance(time.Second); err != nil {
		t.Fatal(err)
	}
	if m := s.metrics(); !strings.Contains(m, "running 1\n") || !strings.Contains(m, "waiting 1\n") {
		t.Errorf("metrics during the first prefill:\n%s", m)
	}
	if finished, err := s.Advance(time.Minute); finished != 2 || err != nil {
		t.Fatalf("%d finished, error %v", finished, err)
	}
	// A pass takes 1 s, and 10 ms for each token. The second prefill shares a pass with the first request's decoding.
	const ms = time.Millisecond
	want := []Progress{{1, false, 0, 3000 * ms}, {2, false, 200, 5010 * ms}, {1, true, 0, 8070 * ms}, {2, true, 200, 9080 * ms}}
	if !slices.Equal(got, want) {
		t.Errorf("progress %v, want %v", got, want)
	}
}

func TestServerDropsTheRequestOfAClientThatLeft(t *testing.T) {
	s, err := NewServer(Config{Model: "m", BlockSize: 1, Capacity: 100, Slots: 1}, transporttest.NewNetwork(transporttest.NetworkConfig{}))
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	ctx, leave := context.WithCancel(t.Context())
	s.OnRequest = func(time.Time) {
		defer leave()
		if err := s.Submit(make([]uint32, 10), 5); err != nil {
			t.Error(err)
		}
		if _, err := s.Advance(100 * time.Millisecond); err != nil || !strings.Contains(s.metrics(), "waiting 1\n") {
			t.Errorf("error %v, and with one slot:\n%s", err, s.metrics())
		}
	}
	body := strings.NewReader(`{"model":"m","prompt":"a b c","max_completion_tokens":80}`)
	s.ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodPost, "/v1/completions", body))
	finished, err := s.Advance(500 * time.Millisecond)
	if m := s.metrics(); finished != 1 || err != nil || !strings.Contains(m, "running 0\n") || !strings.Contains(m, "usage_perc 0\n") {
		t.Errorf("%d finished, error %v:\n%s", finished, err, m)
	}
}
