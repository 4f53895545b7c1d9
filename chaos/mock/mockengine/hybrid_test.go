package mockengine

import (
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/engines/recorded"
	"github.com/kvcluster/kvcluster/transport/transporttest"
)

func TestHybridCachesHitAsVLLMDoes(t *testing.T) {
	for name, cfg := range map[string]Config{"vllm-junctions-window": {Window: 40}, "vllm-junctions-mamba": {Mamba: true}} {
		t.Run(name, func(t *testing.T) {
			steps, err := recorded.Load(name)
			if err != nil {
				t.Fatal(err)
			}
			s, err := NewServer(cfg, transporttest.NewNetwork(transporttest.NetworkConfig{}))
			if err != nil {
				t.Fatal(err)
			}
			defer s.Close()
			var cached int
			s.OnProgress = func(p Progress) { cached = p.Cached }
			for i, step := range steps {
				if err := s.Serve(recordedRequest(step)); err != nil {
					t.Fatal(err)
				}
				if cached != step.Truth {
					t.Errorf("request %d: %d tokens, and %d in vLLM", i, cached, step.Truth)
				}
			}
		})
	}
}

// recordedRequest restores the prompt's last token, which a query lacks, and the output. Both count
// upwards. vLLM caches nothing for the last of its 40 output tokens.
func recordedRequest(step recorded.Step) (prompt, output []uint32) {
	last := step.Tokens[len(step.Tokens)-1] + 1
	for i := range uint32(39) {
		output = append(output, last+1+i)
	}
	return append(slices.Clone(step.Tokens), last), output
}
