package engineapi

import (
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
)

const twoRanks = `# TYPE vllm:num_requests_running gauge
vllm:num_requests_running{engine="0",model_name="m"} 8.0
vllm:num_requests_running{engine="1",model_name="m"} 3.0
vllm:num_requests_waiting{engine="0",model_name="m"} 5.0
vllm:num_requests_waiting{engine="1",model_name="m"} 2.0
`

const reasons = `vllm:num_requests_waiting_by_reason{engine="0",model_name="m",reason="capacity"} 4.0
vllm:num_requests_waiting_by_reason{engine="0",model_name="m",reason="deferred"} 1.0
vllm:num_requests_waiting_by_reason{engine="1",model_name="m",reason="capacity"} 0.0
vllm:num_requests_waiting_by_reason{engine="1",model_name="m",reason="deferred"} 2.0
`

func TestVLLMGaugesCountOnlyWaitsForCapacity(t *testing.T) {
	for metrics, want := range map[string]Gauges{
		twoRanks:           {0: {8, 5}, 1: {3, 2}},
		twoRanks + reasons: {0: {8, 4}, 1: {3, 0}},
		"vllm:num_requests_running 2\nvllm:num_requests_waiting 1\n": {0: {2, 1}},
		"vllm:num_requests_running{} NaN\nother 1\n":                 {},
	} {
		if got, err := readVLLMGauges(strings.NewReader(metrics)); err != nil || !maps.Equal(got, want) {
			t.Errorf("got %v and error %v, want %v from:\n%s", got, err, want, metrics)
		}
	}
}

func TestSGLangGaugesByRankHeader(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"version":"1.0.1","loads":[{"dp_rank":0,"num_running_reqs":8,"num_waiting_reqs":5},
			{"dp_rank":1,"num_running_reqs":3,"num_waiting_reqs":0,"num_waiting_uncached_tokens":0}]}`)
	}))
	defer server.Close()
	address, _ := url.Parse(server.URL) // it is valid
	gauges, err := Engine{URL: address, Transport: server.Client().Transport}.SGLangGauges(t.Context())
	for header, want := range map[string]Gauge{"": {11, 5}, "0": {8, 5}, "1": {3, 0}, "2": {}} {
		if got, ok := gauges.Of(header); err != nil || got != want || ok != (header != "2") {
			t.Errorf("rank %q: got %v, %v and error %v", header, got, ok, err)
		}
	}
}

func FuzzVLLMGauges(f *testing.F) {
	f.Add(twoRanks + reasons)
	f.Fuzz(func(t *testing.T, metrics string) {
		gauges, _ := readVLLMGauges(strings.NewReader(metrics)) // an error leaves what was read
		for rank, g := range gauges {
			if min(rank, g.Running, g.Waiting) < 0 || rank >= maxRanks || max(g.Running, g.Waiting) > maxGauge {
				t.Errorf("rank %d has %+v", rank, g)
			}
		}
	})
}
