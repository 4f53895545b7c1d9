package engineapi

import (
	"maps"
	"strings"
	"testing"
)

const adapterMetrics = `# TYPE vllm:lora_requests_info gauge
vllm:num_requests_running{engine="0",model_name="m"} 0.0
vllm:lora_requests_info{max_lora="2",running_lora_adapters="",waiting_lora_adapters=""} 1.7990352e+09
vllm:lora_requests_info{max_lora="2",running_lora_adapters="a,b\"} x",waiting_lora_adapters="c"} 1.7990351e+09
vllm:lora_requests_info{running_lora_adapters="unlisted,a", max_lora="2",} 1.799035e+09 12
vllm:lora_requests_info{max_lora="2",running_lora_adapters="a,unlisted,c",waiting_lora_adapters="a,unlisted,c"} 1.7990353e+09
vllm:lora_requests_info{max_lora="9",running_lora_adapters="c
vllm:lora_requests_info{max_lora="9",running_lora_adapters="c"}
`

var listedAdapters = map[string]bool{"a": true, `b"} x`: true, "c": true}

func TestAdapterUse(t *testing.T) {
	use, err := readAdapterUse(strings.NewReader(adapterMetrics), listedAdapters)
	if want := map[string]float64{"a": 1.7990351e+09, `b"} x`: 1.7990351e+09}; err != nil || use.Slots != 2 || !maps.Equal(use.Last, want) {
		t.Errorf("%+v, %v", use, err)
	}
}

func FuzzAdapterUse(f *testing.F) {
	f.Add(adapterMetrics)
	f.Fuzz(func(t *testing.T, metrics string) {
		use, _ := readAdapterUse(strings.NewReader(metrics), listedAdapters)
		for name, at := range use.Last {
			if !listedAdapters[name] || !(at > 0) || use.Slots < 0 {
				t.Errorf("%+v", use)
			}
		}
	})
}
