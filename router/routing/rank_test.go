package routing_test

import (
	"net/http"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

const secondRankHolds = `{"instances":{"e0":{"gpu":4,"cpu":4,"disk":4,"dp":{"1":4}}}}`

func TestGenerateNamesItsRankInTheBody(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.serveAs(sglangModels)
		s.index.Reply("/query", secondRankHolds)
		s.start(4)
		const want = `{"text":"t","routed_dp_rank":1}`
		for _, c := range []struct{ body, encoding string }{
			{`{"text":"t"}`, "identity"},
			{`{"routed_dp_rank":3,"text":"t"}`, "identity"},
			{routingtest.Compress("zstd", `{"text":"t"}`), "zstd"},
		} {
			res, _ := s.post(request.GeneratePath, c.body, "X-Body-Compressed", c.encoding)
			got, h := s.engines[0].Last(request.GeneratePath)
			if got != want || h.Get("X-Body-Compressed") != "" || res.Header.Get(predictedHeader) != "4" {
				s.Errorf("%q: the engine got %q with %v, and the client %v", c.body, got, h, res.Header)
			}
		}
	})
}

func TestGenerateIsUnchangedForOneRankAndForABatch(t *testing.T) {
	for ranks, body := range map[int]string{1: `{"text": "t"}`, 2: `{"text": ["a","b"]}`} {
		runScenario(t, func(s *scenario) {
			s.engines = s.engines[:1]
			s.serveAs(sglangModels)
			s.start(ranks)
			s.post(request.GeneratePath, body)
			if got, _ := s.engines[0].Last(request.GeneratePath); got != body {
				s.Errorf("%s became %s", body, got)
			}
		})
	}
}

func TestRetryOfGenerateDropsThePreviousRank(t *testing.T) {
	s := &scenario{frontEnd: frontEnd{T: t}, index: routingtest.NewFake(t), engines: []*routingtest.Fake{routingtest.NewEngine(t), routingtest.NewEngine(t)}}
	full, single := s.engines[0], s.engines[1]
	s.serveAs(sglangModels)
	full.Fail(request.GeneratePath, http.StatusTooManyRequests)
	s.index.Reply("/query", secondRankHolds)
	s.index.List(routingtest.Worker("e0", "default", full.URL, full.URL), routingtest.Worker("e1", "default", single.URL))
	s.frontEnd = startProxy(t, routingtest.Config(s.index))
	s.await("ranks 3\n")
	s.await("engines_without_models 0\n")
	s.post(request.GeneratePath, `{"text":"t"}`)
	first, _ := full.Last(request.GeneratePath)
	second, _ := single.Last(request.GeneratePath)
	if gjson.Get(first, "routed_dp_rank").Raw != "1" || second != `{"text":"t","routed_dp_rank":null}` {
		t.Errorf("%s, and then %s", first, second)
	}
}

func TestClientCannotOverruleTheBookedRank(t *testing.T) {
	const override = "X-Override-Routed-Dp-Rank"
	for _, trusted := range []bool{false, true} {
		runScenario(t, func(s *scenario) {
			s.serveAs(sglangModels)
			s.start(2, func(cfg *routing.Config) { cfg.AllowSidecarHeaders = trusted })
			s.post(request.CompletionsPath, tokenPrompt(0, 5), override, "1")
			if body, h := s.engines[0].Last(request.CompletionsPath); body == "" || h.Get(override) != "" {
				s.Errorf("the engine got %q with %v", body, h)
			}
		})
	}
}
