package mockengine

import (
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
