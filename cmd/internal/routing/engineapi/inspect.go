package engineapi

import (
	"context"
	"errors"
	"io"
	"net/http"
	"time"
)

// DescribeTimeout bounds a call of Describe or Inspect.
const DescribeTimeout = 10 * time.Second

// Facts is what an engine says about its cache. The zero value says nothing.
type Facts struct {
	Unused bool // it has served no prompt
	// UntrackedGroups and Capacity are as in api.Registration.
	UntrackedGroups bool
	Capacity        uint32
}

// usageMetrics show every use of a vLLM. A prompt queries the cache only unless it asks for logprobs, and its tokens
// count only once it is computed. They are read in the order in which a prompt changes them.
var usageMetrics = []string{"vllm:prefix_cache_queries_total", "vllm:num_requests_running", "vllm:prompt_tokens_total"}

// Inspect reads vLLM's metrics, or else SGLang's /server_info. It fails only if a later attempt may learn more.
// SGLang is never Unused, because it runs a prompt when it starts.
func (e Engine) Inspect(ctx context.Context) (Facts, error) {
	cache, err := e.cacheConfig(ctx)
	if passing(err) {
		return Facts{}, err
	}
	if cache.blockSize > 0 {
		unused, err := e.unused(ctx)
		return Facts{Unused: unused, Capacity: cache.capacity}, err
	}
	var info struct {
		sglangArguments
		sglangCache
	}
	if err := e.call(ctx, "/server_info", nil, &info); passing(err) {
		return Facts{}, err
	}
	return Facts{UntrackedGroups: info.hybrid(), Capacity: info.capacity(info.PageSize)}, nil
}

func passing(err error) bool {
	return errors.Is(err, ErrNoResponse) || StatusOf(err) >= http.StatusInternalServerError
}

// unused reports whether each of usageMetrics exists, and is 0 for all ranks.
func (e Engine) unused(ctx context.Context) (bool, error) {
	for _, name := range usageMetrics {
		var found, used bool
		err := e.exchange(ctx, "/metrics", nil, func(response io.Reader) error {
			return scanMetric(response, name, func(labels map[string]string, value float64) {
				found = true
				used = used || labels == nil || value != 0
			})
		})
		if err != nil || used || !found {
			return false, err
		}
	}
	return true, nil
}
