package node

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

func TestSamplerCopiesOnlyWhatIsAskedFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s sampler
		want := func(when, node string, n int) {
			t.Helper()
			if got := s.take(node, []indexer.GroupID{1}); len(got) != n {
				t.Errorf("%s: %d prompts, want %d", when, len(got), n)
			}
		}
		prompt := make([]uint32, sampleTokens/4-sampleOverhead)
		s.offer(1, prompt, "", "")
		want("before the first request", "a", 0)
		s.offer(2, prompt, "", "")
		for range 100 {
			s.offer(1, prompt, "", "")
		}
		want("one window", "a", 4)
		want("again", "a", 0)
		want("another node", "b", 4)
		time.Sleep(2 * sampleFor)
		s.offer(1, prompt, "", "")
		if s.armed.Load() {
			t.Error("still sampling after the requests ended")
		}
		want("after the requests ended", "a", 0)
	})
}

func TestSamplerWantsTokensOnlyWhileAHealerAsks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s sampler
		for range 2 {
			if s.wants(1) {
				t.Error("wanted before a request")
			}
			s.take("a", []indexer.GroupID{1})
			s.offer(1, []uint32{1}, "", "")
			time.Sleep(sampleFor / 2)
			if !s.wants(1) || s.wants(2) {
				t.Errorf("wanted: the healing group %v, another %v", s.wants(1), s.wants(2))
			}
			time.Sleep(sampleFor)
			if s.wants(1) || s.mu.recent != nil {
				t.Errorf("after the requests ended: wanted %v, %d prompts kept", s.wants(1), len(s.mu.recent))
			}
		}
	})
}
