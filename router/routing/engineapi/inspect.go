package engineapi

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"time"
)

// DescribeTimeout bounds a call of Describe or Inspect.
const DescribeTimeout = 10 * time.Second

// Facts is what an engine says about its cache. The zero value means that nothing is known.
type Facts struct {
	Unused bool // the rank has served no prompt
	// UntrackedGroups and Capacity are as in api.Registration.
	UntrackedGroups bool
	Capacity        uint32
	// TensorRanks is the number of processes among which one data-parallel rank divides its attention heads, and
	// Stages the number among which it divides its layers. Each process stores its own part of a block in a pool.
	// Both are 0 unless the engine states them, which vLLM does not.
	TensorRanks, Stages uint16
}

// sglangParallelism is what SGLang's /server_info says about its processes.
type sglangParallelism struct {
	Tensor           uint16 `json:"tp_size"`
	Stages           uint16 `json:"pp_size"`
	AttentionData    uint16 `json:"attn_dp_size"`
	AttentionContext uint16 `json:"attn_cp_size"`
	DataAttention    bool   `json:"enable_dp_attention"` // older releases set this, and dp_size, in place of attn_dp_size
}

// attentionRanks returns the tensor ranks that share one cache. Ordinary data parallelism repeats all tp_size ranks,
// whereas the data and context parallelism of attention divide them into groups.
func (p sglangParallelism) attentionRanks(dataRanks uint32) uint16 {
	groups := uint32(max(p.AttentionData, 1))
	if p.DataAttention {
		groups = max(groups, dataRanks)
	}
	return uint16(uint32(p.Tensor) / groups / uint32(max(p.AttentionContext, 1)))
}

// usageMetrics together show any use of a vLLM. No single metric does: a prompt that asks for logprobs does not
// query the cache, and a prompt's tokens count only once they are computed. The metrics are read in the order in
// which a prompt changes them, so that none slips through.
var usageMetrics = []string{"vllm:prefix_cache_queries_total", "vllm:num_requests_running", "vllm:prompt_tokens_total"}

// Inspect reads vLLM's metrics, or else SGLang's /server_info. It fails only if a later attempt may learn more.
// SGLang is never Unused, because it runs a prompt when it starts.
func (e Engine) Inspect(ctx context.Context, rank uint32) (Facts, error) {
	cache, err := e.cacheConfig(ctx)
	if passing(err) {
		return Facts{}, err
	}
	if cache.blockSize > 0 {
		facts := Facts{Capacity: cache.capacity}
		if cache.covers(rank) {
			facts.Unused, err = e.unused(ctx)
		}
		return facts, err
	}
	var info struct {
		sglangArguments
		sglangCache
		sglangParallelism
	}
	if err := e.call(ctx, "/server_info", nil, &info); passing(err) {
		return Facts{}, err
	}
	facts := Facts{UntrackedGroups: info.hybrid(), Capacity: info.capacity(info.PageSize)}
	if facts.TensorRanks = info.attentionRanks(info.Ranks); facts.TensorRanks > 0 {
		facts.Stages = max(info.Stages, 1)
	}
	return facts, nil
}

// covers reports whether the metrics include a rank. With external or hybrid load balancing, each of vLLM's
// servers reports only its own ranks.
func (c cacheConfig) covers(rank uint32) bool { return c.ranks[rank] || len(c.ranks) == 0 && rank == 0 }

// passing reports whether an error may be temporary: the response was missing or cut off, or the server was not
// ready.
func passing(err error) bool {
	_, interrupted := errors.AsType[net.Error](err) // timeouts too
	if interrupted || errors.Is(err, io.ErrUnexpectedEOF) {
		return true
	}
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
