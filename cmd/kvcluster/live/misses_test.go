package live

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"github.com/kvcluster/kvcluster/router/api"
)

func evictingModel() api.ModelMisses {
	return api.ModelMisses{
		Model: "llama", Group: "eu", WindowSeconds: 120, IdleSeconds: 40, Queries: 900, PromptTokens: 1_200_000, HistorySeconds: 300, Restarted: true,
		Outcomes: api.Outcomes{Device: 0.25, Pool: 0.002, Evicted: 0.498, ChangedPrefix: 0.125, New: 0.125}, Error: 0.013,
		EvictedAfter: &api.Ages{P50Seconds: 14.2, P90Seconds: 95}, DivergesAt: new(uint64(32)), BlockSize: 16,
		OtherWorker: 0.05, OtherWorkerEstimated: true, Pulled: 0.03, Unscored: 0.02, HitRate: 0.2,
		CachedTokens: 96_000, Curve: []api.CapacityRate{{Capacity: 0.5, HitRate: 0.1}, {Capacity: 1, HitRate: 0.25}, {Capacity: 2, HitRate: 0.6}}, Unlimited: 0.75,
		Cause: api.CauseCapacity, Advice: "The caches are too small: twice the capacity would hit 60%.", Collapsed: true,
	}
}

func TestMissesOfOneModel(t *testing.T) {
	const want = `llama (eu)
  hit rate  20%, COLLAPSED
  tokens    ████████████xxxxxxxxxxxxxxxxxxxxxxxx~~~~~~······
            █ device 25%   ░ pool <1%   x evicted 50%
            ~ changed prefix 12%   · new 12%
  evicted   last used 14s earlier (median); 90% within 1m35s
  changed   prompts diverge within tokens 33 to 48 (median)
  routers   5% were held only by another worker (estimated);
            3% were pulled from another worker; 2% were
            routed without scores
  capacity  best possible hit rate; the workers hold 96k
            tokens now
            0.5x       10% ███······························
            now        25% ████████·························
            2x         60% ████████████████████·············
            unlimited  75% █████████████████████████········
  window    2m0s, 900 queries, 1.2M tokens; misses ±1.3
            points; no query for 40s; the history began only
            5m0s ago
  advice    The caches are too small: twice the capacity
            would hit 60%.
`
	if got := missesText([]api.ModelMisses{evictingModel()}, false, 60); got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

func TestMissesOfManyModelsBeginWithTheWorstAndFit(t *testing.T) {
	var models []api.ModelMisses
	for i := range 500 {
		m := evictingModel()
		m.Model, m.Group, m.PromptTokens, m.Collapsed = fmt.Sprint("model-", i), "default", uint64(i), i == 7
		models = append(models, m)
	}
	models[490].Model, models[490].Cause = strings.Repeat("long", 50), api.CauseChangedPrefix
	for _, columns := range []int{minMissColumns, 45, maxMissColumns} {
		text := missesText(models, false, columns)
		if !strings.HasPrefix(text, "model-7\n") || !strings.Contains(text, "\n\nmodel-499\n") || !strings.Contains(text, "and 477 more") {
			t.Errorf("wrong order or count:\n%s", text)
		}
		for line := range strings.SplitSeq(text, "\n") {
			if utf8.RuneCountInString(line) > columns {
				t.Errorf("%q exceeds %d columns", line, columns)
			}
		}
	}
	if got := strings.Count(missesText(models[:5], true, 80), "advice"); got != 5 {
		t.Errorf("%d of a model's 5 groups are shown in full", got)
	}
}

func TestMissesEscapeNames(t *testing.T) {
	const name = "m\x1b[2J\t\n\r"
	m := api.ModelMisses{Model: name, Group: name, Cause: name, Advice: name}
	text := missesText([]api.ModelMisses{m, m, m, m}, false, 1)
	if strings.ContainsFunc(text, func(r rune) bool { return unicode.IsControl(r) && r != '\n' }) || !strings.Contains(text, `m\x1b[2J\t\n\r`) {
		t.Errorf("got %q", text)
	}
}

func TestOutcomeBarIsProportional(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	for range 200 {
		var o api.Outcomes
		left := 1.0
		for _, share := range []*float64{&o.Device, &o.Host, &o.Disk, &o.Pool, &o.Evicted, &o.ChangedPrefix, &o.New} {
			*share = left * random.Float64() / 2
			left -= *share
		}
		o.Unknown = left
		width := 1 + random.IntN(80)
		drawn := outcomeBar(&o, width)
		for name, share := range o.All {
			off := float64(strings.Count(drawn, outcomeMarks[name])) - share*float64(width)
			if off < -1 || off > 1 || utf8.RuneCountInString(drawn) != width {
				t.Fatalf("%s of %+v in %d columns: %s", name, o, width, drawn)
			}
		}
	}
}

func TestBestRatesHaveTheRangeOfTheHitRate(t *testing.T) {
	m := api.ModelMisses{Queries: 100, MaybeHeld: 0.27}
	if text := missesText([]api.ModelMisses{m}, false, 80); !strings.Contains(text, "best possible hit rate, or up to 27 points more;") {
		t.Errorf("got\n%s", text)
	}
}
