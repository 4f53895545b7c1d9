package main

import (
	"io"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/testtier"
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
	for want, edit := range map[string]func(*config){
		"unknown row":       func(c *config) { c.Rows = []string{"under"} },
		"unknown format":    func(c *config) { c.Formats = []string{"json"} },
		"unknown page size": func(c *config) { c.PageSize = 0 },
		"-duration is":      func(c *config) { c.Duration = 0 },
		"omit -formats":     func(c *config) { c.Rows, c.Formats = []string{"host"}, []string{"vllm"} },
	} {
		c := defaults
		edit(&c)
		if err := Check(t.Context(), c, io.Discard); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// A fleet of 1.3 times what --memory-limit holds keeps most of its scores, and takes about the memory that it would without
// the limit. Dynamo's caches arrive as dumps, and vLLM's as events.
func TestFullIndexStaysUseful(t *testing.T) {
	testtier.Long.Require(t)
	rig.ClearSettings()
	binary := filepath.Join(t.TempDir(), "kvcluster")
	if out, err := exec.Command("go", "build", "-o", binary, "../../../cmd/kvcluster").CombinedOutput(); err != nil {
		t.Fatalf("build the command: %v\n%s", err, out)
	}
	for _, format := range defaults.Formats {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			c := defaults
			c.Binary, c.Dir, c.Rows, c.Formats = binary, t.TempDir(), []string{"over"}, []string{format}
			// The node counts about 240 of the check's queries as uses. The fleet needs far more conversations than
			// that, or most old ones become more recent than the new ones.
			c.IndexLimit, c.Duration, c.Timeout = 48<<20, 12*time.Second, 2*time.Minute
			if err := Check(t.Context(), c, t.Output()); err != nil {
				t.Error(err)
			}
		})
	}
}
