package engineapi

import (
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// canned responds from memory, by path.
type canned map[string]string

func (c canned) RoundTrip(r *http.Request) (*http.Response, error) {
	body, ok := c[r.URL.Path]
	status := http.StatusOK
	if !ok {
		status = http.StatusNotFound
	}
	return &http.Response{StatusCode: status, Body: io.NopCloser(strings.NewReader(body))}, nil
}

func (c canned) at(host string) Engine {
	return Engine{URL: &url.URL{Scheme: "http", Host: host}, Transport: c}
}

const models = `{"data":[{"id":"sql","parent":"llama"},{"id":"llama","root":"/models/Llama-3-8B","parent":null}]}`

const sglangConfig = `"kv_events_config":"{\"publisher\":\"zmq\",\"replay_endpoint\":\"tcp://*:6557\",\"topic\":\"t\"}"`

// Whatever an engine reports, a description has a bounded number of sources, in order and with endpoints.
func FuzzDescribe(f *testing.F) {
	f.Add(`{"page_size":8,"dp_size":2,`+sglangConfig+`}`, "")
	f.Add(`{"vllm_config":""}`, `vllm:cache_config_info{block_size="32",engine="3"} 1.0`)
	f.Fuzz(func(t *testing.T, info, metrics string) {
		e := canned{"/server_info": info, "/metrics": metrics}.at("pod")
		e.Ports.Events = 1
		d, err := e.Describe(t.Context())
		for i, s := range d.Sources {
			if err == nil && (i >= maxRanks || s.Endpoint == "" || i > 0 && s.Rank <= d.Sources[i-1].Rank) {
				t.Fatalf("%+v", d)
			}
		}
	})
}

func TestDescribe(t *testing.T) {
	for name, c := range map[string]struct {
		engine Engine
		want   Description
	}{
		"vLLM": {canned{
			"/v1/models":        models,
			"/metrics":          "# HELP\n" + `vllm:cache_config_info{_block_size_resolved="True",block_size="32",effective_attention_block_size="None",mamba_block_size="64"} 1.0`,
			"/kv_event_sources": `{"1":{"endpoint":"tcp://192.0.2.1:5558","replay_endpoint":null},"0":{"endpoint":"tcp://*:5557","replay_endpoint":"tcp://0.0.0.0:6557","topic":"kv"}}`,
		}.at("pod:8000"), Description{Model: "llama", ModelPath: "/models/Llama-3-8B", BlockSize: 32, Sources: []Source{{0, "tcp://pod:5557", "tcp://pod:6557", "kv"}, {1, "tcp://192.0.2.1:5558", "", ""}}}},
		"vLLM with window blocks of another size": {canned{
			"/metrics":          `vllm:cache_config_info{block_size="16",effective_attention_block_size="32"} 1.0`,
			"/kv_event_sources": `{"2":{"endpoint":"tcp://*:5559"}}`,
		}.at("pod"), Description{BlockSize: 32, Sources: []Source{{Rank: 2, Endpoint: "tcp://pod:5559"}}}},
		"vLLM without metrics": {
			canned{"/kv_event_sources": `{"0":{"endpoint":"ipc:///run/kv"}}`}.at("pod"), Description{Sources: []Source{{Endpoint: "ipc:///run/kv"}}},
		},
		"SGLang 0.5.17 with decode context parallelism": {canned{"/server_info": `{"page_size":16,"dcp_size":2,"dp_size":1,` + sglangConfig +
			`,"kv_events":{"endpoint_host":"*","endpoint_port_base":5557,"topic":"t","block_size":16,"dp_size":1}}`,
		}.at("pod"), Description{BlockSize: 32, Sources: []Source{{0, "tcp://pod:5557", "tcp://pod:6557", "t"}}}},
		"SGLang 1.0 with it": {canned{"/server_info": `{"page_size":16,"dcp_size":2,` + sglangConfig +
			`,"kv_events":{"endpoint_host":"*","endpoint_port_base":5557,"replay_endpoint_port_base":7,"block_size":32}}`,
		}.at("pod"), Description{BlockSize: 32, Sources: []Source{{0, "tcp://pod:5557", "tcp://pod:7", ""}}}},
		"SGLang 0.5.12": {canned{"/server_info": `{"page_size":8,"dp_size":2,` + sglangConfig + `}`}.at("pod"), Description{BlockSize: 8, Sources: []Source{
			{0, "tcp://pod:5557", "tcp://pod:6557", "t"}, {1, "tcp://pod:5558", "tcp://pod:6558", "t"},
		}}},
		"vLLM 0.28 in development mode": {canned{
			"/server_info": `{"vllm_config":"model='llama'"}`,
			"/metrics":     `vllm:cache_config_info{block_size="32",engine="3"} 1.0` + "\n" + `vllm:cache_config_info{block_size="32",engine="2"} 1.0`,
		}.at("pod"), Description{BlockSize: 32, Sources: []Source{{2, "tcp://pod:12", "tcp://pod:22", ""}, {3, "tcp://pod:13", "tcp://pod:23", ""}}}},
		"vLLM 0.28 without metrics": {canned{}.at("pod"), Description{Sources: []Source{{0, "tcp://pod:10", "tcp://pod:20", ""}}}},
		"SGLang": {canned{
			"/v1/models":   models,
			"/server_info": `{"model_path":"org/Llama-3-8B","kv_events":{"endpoint_host":"::","endpoint_port_base":5557,"replay_endpoint_port_base":6557,"topic":"","block_size":64,"dp_size":2}}`,
		}.at("[fd00::1]:30000"), Description{Model: "llama", ModelPath: "org/Llama-3-8B", BlockSize: 64, Sources: []Source{
			{0, "tcp://[fd00::1]:5557", "tcp://[fd00::1]:6557", ""}, {1, "tcp://[fd00::1]:5558", "tcp://[fd00::1]:6558", ""},
		}}},
	} {
		c.engine.Ports = Ports{10, 20} // only for an engine that reports none
		got, err := c.engine.Describe(t.Context())
		if diff := cmp.Diff(c.want, got); err != nil || diff != "" {
			t.Errorf("%s: %v\n%s", name, err, diff)
		}
	}
}

// SGLang's keys are those of its build_server_info and build_memory_usage.
func TestRegistrationsDescribeTheCache(t *testing.T) {
	sglang := func(fields string) canned {
		return canned{"/server_info": `{"kv_events":{"endpoint_port_base":5557,"block_size":16},` + fields + `}`}
	}
	vllm := canned{
		"/kv_event_sources": `{"0":{"endpoint":"tcp://*:5557"}}`,
		"/metrics":          `vllm:cache_config_info{block_size="16",num_gpu_blocks="900",num_gpu_blocks_override="None"} 1.0`,
	}
	for name, c := range map[string]struct {
		engine      canned
		given, want api.Registration
	}{
		"full attention": {engine: sglang(`"uses_mamba_radix_cache":false,"internal_states":[{"memory_usage":{"token_capacity":9,"token_capacity_swa":null}}]`)},
		"window":         {engine: sglang(`"internal_states":[{"memory_usage":{"token_capacity_swa":6144}}]`), want: api.Registration{UntrackedGroups: true}},
		"Mamba":          {engine: sglang(`"uses_mamba_radix_cache":true`), want: api.Registration{UntrackedGroups: true}},
		"vLLM":           {engine: vllm},
		"counted copies": {vllm, api.Registration{CountCopies: true}, api.Registration{Capacity: 900}},
	} {
		d, err := c.engine.at("pod").Describe(t.Context())
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		ranks := d.Registrations(d.Apply(client.Registration{Registration: c.given}, Choices{}))
		if got := (api.Registration{}).WithReportOf(ranks[0].Registration); got != c.want {
			t.Errorf("%s: %+v, want %+v", name, got, c.want)
		}
	}
}

func TestDescribeErrors(t *testing.T) {
	for _, c := range []struct {
		engine canned
		want   string
	}{
		{canned{}, "serves neither"},
		{canned{"/server_info": `{"vllm_config":""}`}, "serves neither"},
		{canned{"/server_info": `{"kv_events_config":"{\"publisher\":\"zmq\",\"endpoint\":\"ipc:///a:1\"}"}`}, "a TCP endpoint"},
		{canned{"/kv_event_sources": `{}`}, "--kv-events-config"},
		{canned{"/server_info": `{"kv_events":null}`}, "--kv-events-config"},
		{canned{"/server_info": `{"kv_events":{"dp_size":4000000000}}`}, "the limit is 1024"},
		{canned{"/kv_event_sources": `<html>`}, "GET http://pod/kv_event_sources"},
	} {
		if _, err := c.engine.at("pod").Describe(t.Context()); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%v: %v, want %q", c.engine, err, c.want)
		}
	}
}
