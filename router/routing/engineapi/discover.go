package engineapi

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
)

// maxRanks bounds the ranks that one engine may report.
const maxRanks = 1024

// Description is what an engine reports about itself. Model, ModelPath and BlockSize are zero if the engine does
// not report them.
type Description struct {
	Model      string
	OtherNames []string // further names of the same model
	ModelPath  string   // the path of the weights
	BlockSize  uint32
	Sources    []Source // by rank; at least one
	// UntrackedGroups and Capacity are as in api.Registration.
	UntrackedGroups bool
	Capacity        uint32
	// NameInMetrics replaces Model for Follow if the model list needs an API key. See Engine.NameInMetrics.
	NameInMetrics string
	// MetricsError says why vLLM's metrics, which have BlockSize and Capacity, could not be read.
	MetricsError string
}

// Source is the event publisher of one data-parallel rank.
type Source struct {
	Rank                    uint32
	Endpoint, Replay, Topic string
}

// Describe asks a vLLM or SGLang server for its model, block size and publishers.
func (e Engine) Describe(ctx context.Context) (Description, error) {
	d, err := e.Publishers(ctx)
	if err != nil {
		return d, err
	}
	models, err := e.Models(ctx)
	if err != nil && !errors.Is(err, errNoRoute) {
		return d, err
	}
	d.Model = cmp.Or(d.Model, BaseModel(models))
	for _, m := range Renamed(models, d.Model) {
		if m.ID == d.Model {
			d.ModelPath = cmp.Or(d.ModelPath, m.Root)
		} else if m.Parent == "" {
			d.OtherNames = append(d.OtherNames, m.ID)
		}
	}
	return d, nil
}

// Publishers is Describe without the model list, which needs vLLM's API key.
func (e Engine) Publishers(ctx context.Context) (Description, error) {
	d, err := e.describeVLLM(ctx)
	vllm := !errors.Is(err, errNoRoute)
	if !vllm {
		d, err = e.describeSGLang(ctx)
	}
	if errors.Is(err, errNoRoute) {
		d, err = e.describeByPorts(ctx)
	}
	switch {
	case err != nil:
		return d, err
	case len(d.Sources) == 0:
		example := "sglang.json"
		if vllm {
			example = "vllm.json"
		}
		return d, fmt.Errorf("%s reports no KV event publisher; its --kv-events-config needs the publisher zmq and a TCP endpoint, "+
			"as in deploy/engines/%s", e.URL, example)
	}
	origins := map[uint32]origin{}
	for i, s := range d.Sources {
		origins[s.Rank] = originOf(s.Endpoint, vllm)
		d.Sources[i].Endpoint = e.reachable(s.Endpoint)
		d.Sources[i].Replay = e.reachable(s.Replay)
	}
	return d, e.checkLayout(ctx, d.Sources, origins)
}

func (e Engine) describeVLLM(ctx context.Context) (d Description, err error) {
	var sources map[uint32]struct {
		Endpoint string `json:"endpoint"`
		Replay   string `json:"replay_endpoint"`
		Topic    string `json:"topic"`
	}
	if err := e.call(ctx, "/kv_event_sources", nil, &sources); err != nil {
		return d, err
	}
	if len(sources) > maxRanks {
		return d, fmt.Errorf("%s reports %d ranks; the limit is %d", e.URL, len(sources), maxRanks)
	}
	for rank, s := range sources {
		d.Sources = append(d.Sources, Source{rank, s.Endpoint, s.Replay, s.Topic})
	}
	slices.SortFunc(d.Sources, func(a, b Source) int { return cmp.Compare(a.Rank, b.Rank) })
	cache, err := e.cacheConfig(ctx)
	d.setCache(cache, err)
	return d, nil
}

// setCache sets the block size and the capacity from vLLM's metrics, or records why the metrics could not be read.
// Unreadable metrics do not fail Describe, because the caller may know the block size.
func (d *Description) setCache(c cacheConfig, err error) {
	d.BlockSize = cmp.Or(c.effectiveSize, c.blockSize)
	d.Capacity = c.capacity
	if err != nil {
		d.MetricsError = err.Error()
	}
}

// WhyNoBlockSize explains a BlockSize of 0.
func (d Description) WhyNoBlockSize() string {
	if d.MetricsError != "" {
		return "its block size cannot be read: " + d.MetricsError
	}
	return "it does not report its block size, as with vLLM's --disable-log-stats"
}

// sglangCache is what SGLang's /server_info says about state besides the full-attention pages.
type sglangCache struct {
	Mamba      bool   `json:"uses_mamba_radix_cache"`
	Tokens     uint32 `json:"max_total_num_tokens"` // the capacity of one rank's device
	Schedulers []struct {
		Memory struct {
			WindowTokens int64 `json:"token_capacity_swa"` // null without sliding-window layers
		} `json:"memory_usage"`
	} `json:"internal_states"`
}

func (c sglangCache) hybrid() bool {
	return c.Mamba || len(c.Schedulers) > 0 && c.Schedulers[0].Memory.WindowTokens > 0
}

// capacity returns the blocks that one rank's device holds, or 0 if the engine does not say.
func (c sglangCache) capacity(pageSize uint16) uint32 { return c.Tokens / uint32(max(pageSize, 1)) }

func (e Engine) describeSGLang(ctx context.Context) (d Description, err error) {
	var info struct {
		sglangArguments
		sglangCache
		Name   string          `json:"served_model_name"` // see OwnName
		Path   string          `json:"model_path"`
		Events sglangPublisher `json:"kv_events"`
		VLLM   json.RawMessage `json:"vllm_config"` // vLLM's development mode has a route of the same name
	}
	if err := e.call(ctx, "/server_info", nil, &info); err != nil {
		return d, err
	}
	v := info.complete(info.Events)
	switch {
	case info.VLLM != nil:
		return d, errNoRoute
	case v.Ranks > maxRanks:
		return d, fmt.Errorf("%s reports %d ranks; the limit is %d", e.URL, v.Ranks, maxRanks)
	case v.Port == 0:
		return d, nil
	}
	d.BlockSize = v.BlockSize
	d.Model = info.Name
	d.ModelPath = info.Path
	d.UntrackedGroups = info.hybrid()
	d.Capacity = info.capacity(info.PageSize)
	for rank := range max(v.Ranks, 1) {
		d.Sources = append(d.Sources, Ports{v.Port, v.ReplayPort}.source(v.Host, rank, v.Topic))
	}
	return d, nil
}

// reachable replaces a wildcard host in an endpoint by the host of the engine's URL.
func (e Engine) reachable(endpoint string) string {
	address, tcp := strings.CutPrefix(endpoint, "tcp://")
	host, port, err := net.SplitHostPort(address)
	if !tcp || err != nil || !isWildcard(host) {
		return endpoint
	}
	return "tcp://" + net.JoinHostPort(e.URL.Hostname(), port)
}

func isWildcard(host string) bool {
	return host == "*" || host == "" || net.ParseIP(host).IsUnspecified()
}
