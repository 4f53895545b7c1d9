// Package loadbench is `kvcluster bench load`: it plays a fleet of the user's shape against a running cluster.
//
// A run checks who else uses the cluster (neighbors.go), registers its workers and fills their caches (fleet.go), and
// then searches (search.go) with steps of different loads (steps.go). A step that fails gets a Limit (limit.go).
// It ends at once, and the cluster rests before the next, so that no node stays behind until it is quarantined.
package loadbench

import (
	"errors"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/client"
)

// Config describes a run. The flags of the command explain its fields.
type Config struct {
	Servers   string         `json:"-"` // an address may contain a password
	Options   client.Options `json:"-"` // its Timeout also limits the wait for the first subscriber
	BindHost  string         `json:"-"`
	Advertise string         `json:"-"`
	Force     bool           `json:"-"`
	Cores     float64        `json:"generator_cores"` // that this process may use

	Workers      int  `json:"workers"`
	BlockSize    int  `json:"block_size"`
	CacheTokens  int  `json:"cache_tokens"`
	PromptTokens int  `json:"prompt_tokens"`
	OutputTokens int  `json:"output_tokens"`
	SystemPrompt bool `json:"system_prompt"`

	Load
	Client    string        `json:"client"`
	Raise     string        `json:"raise"`
	MaxFactor float64       `json:"max_factor"`
	Window    time.Duration `json:"-"`
}

// Load has the rates of the whole fleet.
type Load struct {
	Requests float64 `json:"requests_per_second"`
	Queries  float64 `json:"queries_per_second"`
}

// The values of Config.Raise.
const (
	raiseBoth    = "both"
	raiseQueries = "queries"
	raiseNone    = "none"
)

// MinQueries is the lowest rate of queries. Fewer could not show whether a short step holds.
const MinQueries = 20

// Validate returns an error that wraps bench.ErrJob if the fleet cannot have that shape.
func (c *Config) Validate() error {
	const maxPromptTokens, maxCachedPrompts, maxRate = 32_768, 10_000, 1e7
	return bench.Try(func() {
		divides := c.BlockSize > 0 && pacedfleet.SystemTokens%c.BlockSize == 0
		bench.Require(divides, bench.ErrJob, "--block-size is %d, expected a power of two up to %d", c.BlockSize, pacedfleet.SystemTokens)
		bench.Require(c.SystemPrompt || c.BlockSize >= 4, bench.ErrJob, "--no-system-prompt needs a --block-size of at least 4")
		bench.Check(errors.Join(
			bench.Within("--workers", 1, 10_000, c.Workers),
			bench.Within("--prompt-tokens", c.BlockSize, maxPromptTokens, c.PromptTokens),
			bench.Within("--output-tokens", 0, maxPromptTokens, c.OutputTokens),
			bench.Within("--requests", 0, maxRate, c.Requests),
			bench.Within("--queries", MinQueries, maxRate, c.Queries),
			bench.Within("--max-factor", 1, 10_000, c.MaxFactor),
			bench.Within("--window", time.Second, 10*time.Minute, c.Window),
			bench.Among("--client", []string{routerClient, tokensClient, hashesClient}, c.Client),
			bench.Among("--raise", []string{raiseBoth, raiseQueries, raiseNone}, c.Raise),
		))
		longestRequest := 2*c.PromptTokens + c.OutputTokens + c.BlockSize
		bench.Check(bench.Within("--cache-tokens, for prompts of this length,", longestRequest, maxCachedPrompts*c.PromptTokens, c.CacheTokens))
	})
}

// batchesPerRequest counts the batch of the prompt, and one for each block of output.
func (c *Config) batchesPerRequest() int { return 1 + c.OutputTokens/c.BlockSize }

// loadAt returns the load whose raised rates are a multiple of the given ones.
func (c *Config) loadAt(factor float64) Load {
	load := Load{Requests: c.Requests, Queries: max(MinQueries, factor*c.Queries)}
	if c.Raise == raiseBoth {
		load.Requests *= factor
	}
	return load
}
