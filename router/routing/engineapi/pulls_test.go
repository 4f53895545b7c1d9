package engineapi

import (
	"strings"
	"testing"
)

const (
	offloadDeclared = "# TYPE vllm:kv_offload_config_info gauge\n"
	hostTierSeries  = `vllm:kv_offload_config_info{engine="0",model_name="m",tier="0:primary"} 1.0` + "\n"
	peerTierSeries  = `vllm:kv_offload_config_info{engine="0",model_name="m",tier="2:p2p"} 1.0` + "\n"
	noPromptYet     = `vllm:prompt_tokens_total{engine="0",model_name="m"} 0.0` + "\n"
)

var abilityByMetrics = map[string]PullAbility{
	"":                               CannotPull,
	noPromptYet:                      MayPull,
	noPromptYet + offloadDeclared:    TiersUnlisted,
	offloadDeclared + hostTierSeries: CannotPull,
	offloadDeclared + hostTierSeries + peerTierSeries:                 CanPull,
	noPromptYet + `vllm:prompt_tokens_total{engine="1"} 7.0`:          CannotPull,
	`vllm:prompt_tokens_cached_by_source_total{source="p2p"} 0.0`:     CannotPull, // every vLLM has this series
	`vllm:kv_offload_config_info{model_name="1:p2p",tier="1:fs"} 1.0`: CannotPull,
}

func TestPullAbility(t *testing.T) {
	for metrics, want := range abilityByMetrics {
		if got, err := readPullAbility(strings.NewReader(metrics)); got != want || err != nil {
			t.Errorf("got %d and %v, want %d for:\n%s", got, err, want, metrics)
		}
	}
}

func FuzzPullAbility(f *testing.F) {
	for metrics := range abilityByMetrics {
		f.Add(metrics)
	}
	f.Fuzz(func(t *testing.T, metrics string) {
		ability, _ := readPullAbility(strings.NewReader(metrics))
		if ability >= TiersUnlisted && !strings.Contains(metrics, offloadMetric) {
			t.Errorf("the ability is %d without the metric", ability)
		}
	})
}
