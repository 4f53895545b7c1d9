package engineapi

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
)

const (
	offloadMetric = "vllm:kv_offload_config_info"
	// firstPullRelease is the first minor release of vLLM that is known to give up a pull from a silent peer.
	firstPullRelease = 36
)

// PullAbility is what a vLLM shows about its p2p tier, by which it pulls prefixes from its peers and serves theirs.
type PullAbility uint8

// The abilities. vLLM lists its tiers only after its first step.
const (
	CannotPull    PullAbility = iota
	MayPull                   // the engine has not run a step, and shows no sign of any tier
	TiersUnlisted             // the engine has tiers, and has not run a step
	CanPull
)

// PullAbility reads vLLM's metrics and version. It fails only if a later attempt may learn more.
//
// An engine in development mode cannot pull. Its weights can be replaced while it runs, and neither its model list nor
// vLLM's handshake would show that they differ from a peer's.
func (e Engine) PullAbility(ctx context.Context) (ability PullAbility, err error) {
	err = e.exchange(ctx, "/metrics", nil, func(response io.Reader) error {
		ability, err = readPullAbility(response)
		return err
	})
	if err == nil && ability == CanPull {
		var safe bool
		safe, err = e.pullsSafely(ctx)
		if !safe {
			ability = CannotPull
		}
	}
	switch {
	case passing(err):
		return CannotPull, err
	case err != nil:
		return CannotPull, nil
	}
	return ability, nil
}

func (e Engine) pullsSafely(ctx context.Context) (bool, error) {
	recent, err := e.IsFromRelease(ctx, firstPullRelease)
	if !recent {
		return false, err
	}
	err = e.Check(ctx, "/weight_info", nil)
	if errors.Is(err, errNoRoute) {
		return true, nil
	}
	return false, err
}

func readPullAbility(metrics io.Reader) (PullAbility, error) {
	var tiers []string
	var promptTokens []float64
	declared := false
	err := scanLines(metrics, "", func(line string) {
		declared = declared || strings.HasPrefix(line, "# TYPE "+offloadMetric+" ")
		switch name, series, _ := strings.Cut(line, "{"); name {
		case offloadMetric:
			labels, _ := readSeries(series)
			_, tier, _ := strings.Cut(labels["tier"], ":") // such as 1:p2p
			tiers = append(tiers, tier)
		case "vllm:prompt_tokens_total":
			_, tokens := readSeries(series)
			promptTokens = append(promptTokens, tokens)
		}
	})
	switch {
	case slices.Contains(tiers, "p2p"):
		return CanPull, err
	case tiers != nil:
		return CannotPull, err
	case declared:
		return TiersUnlisted, err
	case promptTokens != nil && slices.Max(promptTokens) == 0: // several API servers declare only the metrics that have a series
		return MayPull, err
	}
	return CannotPull, err
}

// PulledTokens returns how many prompt tokens all ranks of a vLLM have pulled so far, and whether its metrics say so.
func (e Engine) PulledTokens(ctx context.Context) (tokens float64, counted bool) {
	err := e.exchange(ctx, "/metrics", nil, func(response io.Reader) error {
		return scanMetric(response, "vllm:prompt_tokens_cached_by_source_total", func(labels map[string]string, value float64) {
			if labels["source"] == "p2p" && value >= 0 {
				tokens += value
				counted = true
			}
		})
	})
	return tokens, counted && err == nil
}
