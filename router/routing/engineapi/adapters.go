package engineapi

import (
	"context"
	"io"
	"strconv"
	"strings"
)

const adapterMetric = "vllm:lora_requests_info"

// AdapterUse is what vLLM's metric vllm:lora_requests_info says. Each set of adapters that has run
// together keeps its series, whose value is the time at which it last ran.
type AdapterUse struct {
	Slots int                // --max-loras; 0 = unknown
	Last  map[string]float64 // by adapter, on the engine's clock
}

// AdapterUse reads /metrics. It keeps only the adapters that are wanted.
func (e Engine) AdapterUse(ctx context.Context, wanted map[string]bool) (use AdapterUse, err error) {
	err = e.exchange(ctx, "/metrics", nil, func(response io.Reader) error {
		use, err = readAdapterUse(response, wanted)
		return err
	})
	return use, err
}

func readAdapterUse(metrics io.Reader, wanted map[string]bool) (AdapterUse, error) {
	use := AdapterUse{Last: map[string]float64{}}
	err := scanMetric(metrics, adapterMetric, func(labels map[string]string, at float64) {
		if slots, err := strconv.ParseUint(labels["max_lora"], 10, 16); err == nil {
			use.Slots = int(slots)
		}
		running := labels["running_lora_adapters"]
		if use.Slots > 0 && strings.Count(running, ",") >= use.Slots { // some only waited for a slot
			return
		}
		for name := range strings.SplitSeq(running, ",") {
			if wanted[name] && at > use.Last[name] {
				use.Last[strings.Clone(name)] = at
			}
		}
	})
	return use, err
}
