package overflow

import (
	"io"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
)

func TestCompareChecksBothTiers(t *testing.T) {
	const system = pacedfleet.SystemTokens
	held := pacedfleet.Conversation{Stored: 10, Held: 8, Device: 3}
	for score, want := range map[[2]uint64]verdict{
		{system + 3, system + 8}: {scored: 8},
		{system + 2, system + 8}: {scored: 8, low: true},
		{system + 3, system + 7}: {scored: 7, low: true},
		{system + 4, system + 8}: {scored: 8, high: true},
		{system + 3, system + 9}: {scored: 8, high: true},
		{0, 0}:                   {low: true},
	} {
		got := compare(held, &api.Scores{Instances: map[string]api.Score{"1": {GPU: score[0], CPU: score[1]}}}, 1)
		if got.text = ""; got != want {
			t.Errorf("scores %v: got %+v, want %+v", score, got, want)
		}
	}
}

func TestBadSettingsAreNamed(t *testing.T) {
	for want, edit := range map[string]func(*Config){
		"unknown row":       func(c *Config) { c.Rows = []string{"under"} },
		"unknown format":    func(c *Config) { c.Formats = []string{"json"} },
		"unknown page size": func(c *Config) { c.PageSize = 0 },
		"-duration is":      func(c *Config) { c.Duration = 0 },
		"omit -formats":     func(c *Config) { c.Rows, c.Formats = []string{"host"}, []string{"vllm"} },
	} {
		c := Defaults
		edit(&c)
		if err := Check(t.Context(), c, io.Discard); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
