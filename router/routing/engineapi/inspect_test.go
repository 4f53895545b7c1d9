package engineapi

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
)

func TestInspect(t *testing.T) {
	vllm := func(running, queries, tokens string) string {
		return fmt.Sprintf(`# TYPE vllm:prompt_tokens_total counter
vllm:num_requests_running{engine="0",model_name="a b"} %s
vllm:prefix_cache_queries_total{engine="0",model_name="a b"} %s
vllm:prompt_tokens_total{engine="0",model_name="a b"} 0.0
vllm:prompt_tokens_total{engine="1",model_name="a b"} %s
vllm:prompt_tokens_created{engine="0",model_name="a b"} 1.7e+09
vllm:cache_config_info{block_size="16",engine="0",num_gpu_blocks="90"} 1.0
`, running, queries, tokens)
	}
	for name, c := range map[string]struct {
		path, body string
		status     int // of the other paths
		want       Facts
		retry      bool
	}{
		"unused":            {"/metrics", vllm("0.0", "0.0", "0.0"), 404, Facts{Unused: true, Capacity: 90}, false},
		"a rank was used":   {"/metrics", vllm("0.0", "0.0", "1e+06"), 404, Facts{Capacity: 90}, false},
		"an aborted prompt": {"/metrics", vllm("0.0", "64.0", "0.0"), 404, Facts{Capacity: 90}, false},
		"a running prompt":  {"/metrics", vllm("1.0", "0.0", "0.0"), 404, Facts{Capacity: 90}, false},
		"another rank's server": {"/metrics", strings.ReplaceAll(vllm("0.0", "0.0", "0.0"), `engine="0"`, `engine="2"`), 404,
			Facts{Capacity: 90}, false},
		"no counters": {"/metrics", `vllm:cache_config_info{block_size="16"} 1`, 404, Facts{}, false},
		"SGLang's hybrid": {"/server_info", `{"uses_mamba_radix_cache":true,"max_total_num_tokens":1600,"page_size":16}`, 404,
			Facts{UntrackedGroups: true, Capacity: 100}, false},
		"SGLang's ranks":       {"/server_info", `{"tp_size":4,"pp_size":2,"dp_size":1}`, 404, Facts{TensorRanks: 4, Stages: 2}, false},
		"SGLang's replicas":    {"/server_info", `{"tp_size":4,"dp_size":2,"enable_dp_attention":false}`, 404, Facts{TensorRanks: 4, Stages: 1}, false},
		"attention by data":    {"/server_info", `{"tp_size":8,"dp_size":1,"attn_dp_size":4}`, 404, Facts{TensorRanks: 2, Stages: 1}, false},
		"its older spelling":   {"/server_info", `{"tp_size":8,"dp_size":4,"enable_dp_attention":true}`, 404, Facts{TensorRanks: 2, Stages: 1}, false},
		"attention by context": {"/server_info", `{"tp_size":8,"attn_dp_size":2,"attn_cp_size":2}`, 404, Facts{TensorRanks: 2, Stages: 1}, false},
		"an API key":           {"", "", 401, Facts{}, false},
		"loading":              {"", "", 503, Facts{}, true},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != c.path {
				w.WriteHeader(c.status)
			}
			fmt.Fprint(w, c.body)
		}))
		u, _ := url.Parse(server.URL)
		got, err := Engine{URL: u, Transport: server.Client().Transport}.Inspect(t.Context(), 0)
		server.Close()
		if got != c.want || (err != nil) != c.retry {
			t.Errorf("%s: got %+v and the error %v", name, got, err)
		}
	}
}

// Otherwise a hybrid model would lack its doubt for as long as the stream stays connected.
func TestInspectionIsRepeatedAfterACutResponse(t *testing.T) {
	for _, path := range []string{"/metrics", "/server_info"} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != path {
				http.NotFound(w, r)
				return
			}
			w.Header().Set("Content-Length", "1000")
			fmt.Fprint(w, `{"uses_mamba_radix_cache":true`)
		}))
		u, _ := url.Parse(server.URL)
		got, err := Engine{URL: u, Transport: server.Client().Transport}.Inspect(t.Context(), 0)
		server.Close()
		if err == nil {
			t.Errorf("%s: got %+v and no error", path, got)
		}
	}
}
