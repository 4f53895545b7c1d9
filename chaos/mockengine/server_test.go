package mockengine

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/transport/memory"
)

func TestServerQueuesPrefillsAndReusesThoseAhead(t *testing.T) {
	s, err := NewServer(Config{BlockSize: 10, Capacity: 100, PrefillRate: 100, DecodeRate: 1}, memory.New(memory.Config{}))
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
	if m := s.metrics(); !strings.Contains(m, "running 1\n") || !strings.Contains(m, "waiting 1\n") {
		t.Errorf("metrics during the first prefill:\n%s", m)
	}
	if finished, err := s.Advance(time.Minute); finished != 2 || err != nil {
		t.Fatalf("%d finished, error %v", finished, err)
	}
	want := []Progress{{1, false, 0, 2 * time.Second}, {2, false, 200, 3 * time.Second}, {1, true, 0, 7 * time.Second}, {2, true, 200, 8 * time.Second}}
	if !slices.Equal(got, want) {
		t.Errorf("progress %v, want %v", got, want)
	}
}
