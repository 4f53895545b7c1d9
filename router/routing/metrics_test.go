package routing_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

func TestHitRatesAreDividedByModelAndTier(t *testing.T) {
	runScenario(t, func(s *scenario) {
		u := startUpgrade(s, [2]int{4096, 4096})
		s.index.Reply("/query", `{"instances":{"e0":{"gpu":400,"cpu":700,"disk":900,"dp":{"0":400}}}}`)
		for i, e := range s.engines {
			e.Reply(request.CompletionsPath, fmt.Sprintf(`{"usage":{"prompt_tokens_details":{"cached_tokens":%d}}}`, []int{750, 30}[i/2]))
		}
		for _, model := range []string{"blue", "green"} {
			s.complete(strings.Replace(tokenPrompt(1, 1000), `"m"`, `"`+model+`"`, 1))
		}
		s.wantMetrics(
			`model_prompt_tokens_total{model="blue"} 1000`,
			`model_reported_prompt_tokens_total{model="green"} 1000`,
			`model_best_cached_tokens_total{model="blue"} 900`,
			`model_predicted_cached_tokens_total{model="blue",tier="device"} 400`,
			`model_predicted_cached_tokens_total{model="blue",tier="host"} 300`,
			`model_predicted_cached_tokens_total{model="blue",tier="disk"} 200`,
			`model_predicted_cached_tokens_total{model="blue",tier="pool"} 0`,
			`model_actual_cached_tokens_total{model="blue",tier="host"} 300`,
			`model_actual_cached_tokens_total{model="blue",tier="disk"} 50`,
			`model_actual_cached_tokens_total{model="green",tier="unknown"} 30`,
			"prompt_tokens_total 2000", // the totals have no further labels
			"actual_cached_tokens_total 780",
		)
		s.index.List(u.workers[:2]...)
		routingtest.Await(s.T, "false", func() string { return fmt.Sprint(strings.Contains(s.metrics(), "green")) })
		s.wantMetrics(`model_prompt_tokens_total{model="blue"} 1000`, "prompt_tokens_total 2000")
	})
}
