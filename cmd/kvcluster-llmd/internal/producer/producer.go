// Package producer connects package match to llm-d's plugin framework, as a data producer.
package producer

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/llm-d/llm-d-router/pkg/epp/framework/interface/plugin"
	"github.com/llm-d/llm-d-router/pkg/epp/framework/interface/requestcontrol"
	"github.com/llm-d/llm-d-router/pkg/epp/framework/interface/scheduling"
	"github.com/llm-d/llm-d-router/pkg/epp/framework/plugins/datalayer/attribute/prefix"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvcluster/kvcluster/cmd/kvcluster-llmd/internal/match"
	"github.com/kvcluster/kvcluster/router/client"
)

// Type is the plugin's type in llm-d's configuration.
const Type = "kvcluster"

// produceMargin is llm-d's default timeout of a producer. Here it covers the work besides the queries.
const produceMargin = 400 * time.Millisecond

var errEstimates = errors.New("kvcluster needs real tokens, but token-producer only estimates them: set its parameters modelName and vllm.url")

// Producer puts a prefix match on every candidate of a request.
type Producer struct {
	name                    string
	index                   *match.Index
	timeout                 time.Duration // of its queries
	tokens, matches, result plugin.DataKey
	ready                   func() error
}

var (
	_ requestcontrol.DataProducer         = (*Producer)(nil)
	_ requestcontrol.TimeoutAwareProducer = (*Producer)(nil)
	_ requestcontrol.PreRequest           = (*Producer)(nil)
	_ plugin.ConsumerPlugin               = (*Producer)(nil)
	_ plugin.ReadinessChecker             = (*Producer)(nil)
)

// Factory returns the plugin's factory. The key of the tokens is an argument, because its package is slow to compile.
func Factory(tokens plugin.DataKey, log *slog.Logger) plugin.FactoryFunc {
	return func(name string, parameters *json.Decoder, h plugin.Handle) (plugin.Plugin, error) {
		cfg := match.Defaults()
		if parameters != nil {
			if err := parameters.Decode(&cfg); err != nil {
				return nil, fmt.Errorf("invalid parameters (see docs/llm-d.md): %w", err)
			}
		}
		index, err := match.New(h.Context(), cfg, prometheus.WrapRegistererWith(prometheus.Labels{"plugin_name": name}, h.Metrics()), log)
		if err != nil {
			return nil, err
		}
		return &Producer{
			name: name, index: index, timeout: time.Duration(cfg.Timeout), tokens: tokens,
			matches: prefix.PrefixCacheMatchInfoDataKey.WithNonEmptyProducerName(name), result: plugin.NewDataKey("KvclusterResult", name),
			// The tokenizer may be created after this plugin, so it cannot be checked here.
			ready: sync.OnceValue(func() error { return checkTokenizer(h, log) }),
		}, nil
	}
}

func checkTokenizer(h plugin.Handle, log *slog.Logger) error {
	for _, p := range h.GetAllPlugins() {
		if t, ok := p.(interface{ Backend() string }); ok && t.Backend() == "estimate" {
			log.Error("the picker stays unready", "error", errEstimates)
			return errEstimates
		}
	}
	return nil
}

// CheckReady fails if no score could ever match. The state of the index does not affect it.
func (p *Producer) CheckReady() error { return p.ready() }

// TypedName implements plugin.Plugin.
func (p *Producer) TypedName() plugin.TypedName { return plugin.TypedName{Type: Type, Name: p.name} }

// Produces implements plugin.ProducerPlugin.
func (p *Producer) Produces() map[plugin.DataKey]any {
	return map[plugin.DataKey]any{p.matches: prefix.PrefixCacheMatchInfo{}, p.result: match.Result{}}
}

// Consumes orders the tokenizer before this plugin.
func (p *Producer) Consumes() plugin.DataDependencies {
	return plugin.DataDependencies{Required: map[plugin.DataKey]any{p.tokens: scheduling.TokenizedRequest{}}}
}

// ProduceTimeout lets a query time out before llm-d gives up on Produce. The endpoints would otherwise
// get no match, and the failure would not count toward an outage.
func (p *Producer) ProduceTimeout() time.Duration { return p.timeout + produceMargin }

// Produce never fails, since an error would skip llm-d's remaining producers.
func (p *Producer) Produce(ctx context.Context, r *scheduling.InferenceRequest, endpoints []scheduling.Endpoint) error {
	if r == nil || r.Body == nil || r.Body.TokenizedRequest == nil {
		return nil
	}
	candidates := make([]match.Address, len(endpoints))
	for i, e := range endpoints {
		candidates[i] = address(e)
	}
	result := p.index.Match(ctx, request(r), candidates)
	if ctx.Err() != nil {
		return nil // llm-d has stopped waiting, and may be reading the endpoints
	}
	for i, m := range result.Matches {
		// The cached count decides on remote prefill. It leaves out credit and pending blocks,
		// so that a decode engine never computes a prompt that it cannot reuse yet.
		endpoints[i].Put(p.matches, prefix.NewPrefixCacheMatchInfo(m.Weighted(), m.Total, m.BlockSize).WithCachedBlockCount(m.Cached()).WithCachedBlocksByTier(m.Tiers()))
	}
	r.PutAttribute(p.result, result)
	return nil
}

// PreRequest credits the prompt to the endpoint that each profile chose.
func (p *Producer) PreRequest(_ context.Context, r *scheduling.InferenceRequest, chosen *scheduling.SchedulingResult) error {
	result, ok := scheduling.ReadRequestAttribute[*match.Result](r, p.result)
	if !ok || chosen == nil {
		return nil
	}
	for name, profile := range chosen.ProfileResults {
		// Other profiles, such as encode, store no KV blocks.
		if e := profile.FirstEndpoint(); e != nil && (name == chosen.PrimaryProfileName || name == "prefill") {
			p.index.Routed(result, address(e))
		}
	}
	return nil
}

func address(e scheduling.Endpoint) match.Address {
	m := e.GetMetadata()
	if m == nil {
		return match.Address{}
	}
	return match.Address{Host: m.Address, Port: m.Port}
}

func request(r *scheduling.InferenceRequest) match.Request {
	out := match.Request{Model: r.TargetModel, Salt: r.Body.TokenizedRequest.CacheSalt}
	for _, from := range r.Body.TokenizedRequest.Prompts {
		prompt := match.Prompt{Tokens: from.TokenIDs}
		for _, f := range from.MultiModalFeatures {
			prompt.Media = append(prompt.Media, client.Media{Identifier: f.Hash, Offset: f.Offset, Length: f.Length})
		}
		out.Prompts = append(out.Prompts, prompt)
	}
	return out
}
