package deploy

import (
	"encoding/json"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/tidwall/gjson"
)

// checkPanelsOfStandaloneNode checks that each panel about nodes has data on a healthy standalone node, or a
// text that says why it is empty.
func checkPanelsOfStandaloneNode(t *testing.T, f files, program string) {
	var dashboard struct {
		Panels []struct {
			Title       string
			FieldConfig struct{ Defaults struct{ NoValue string } }
			Targets     []struct{ Expr string }
		}
	}
	if err := json.Unmarshal([]byte(f["grafana.json"]), &dashboard); err != nil {
		t.Fatal(err)
	}
	node := binary{samples: scrapeStandalone(t, program)}
	exported := func(match []string) bool { return node.hasSample(match[1], "") }
	for _, p := range dashboard.Panels {
		for _, target := range p.Targets {
			hasData := strings.Contains(target.Expr, "$router") || slices.ContainsFunc(selector.FindAllStringSubmatch(target.Expr, -1), exported)
			if hidesZero := strings.HasSuffix(target.Expr, "> 0"); (!hasData || hidesZero) && p.FieldConfig.Defaults.NoValue == "" {
				t.Errorf("panel %q would show \"No data\"; give it a noValue text", p.Title)
			}
		}
	}
}

func scrapeStandalone(t *testing.T, program string) []string {
	address := filepath.Join(t.TempDir(), "address")
	node := exec.CommandContext(t.Context(), program, "serve", "--listen", "127.0.0.1:0", "--address-file", address, "--workers", "1=tcp://127.0.0.1:1", "--block-size", "16")
	if err := node.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = node.Wait() }) // the test's context has killed it
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
		samples, problem := metricsOf(address, "kvcluster_stream_sequence_gaps_total")
		if problem == "" {
			return samples
		}
		if time.Now().After(deadline) {
			t.Fatal(problem)
		}
	}
}

// Without a mapping, a tile without data takes the color of its lowest threshold.
func TestTilesWithoutDataAreNotGreen(t *testing.T) {
	f, err := load()
	tiles := gjson.Get(f["grafana.json"], `panels.#(type=="stat")#`).Array()
	if err != nil || len(tiles) == 0 {
		t.Fatalf("%d tiles, error %v", len(tiles), err)
	}
	for _, tile := range tiles {
		want := "red"
		if tile.Get("fieldConfig.defaults.noValue").Exists() { // its component is optional
			want = "text"
		}
		if got := tile.Get(`fieldConfig.defaults.mappings.#(options.match=="null+nan").options.result.color`).Str; got != want {
			t.Errorf("%s has the color %q without data, want %s", tile.Get("title"), got, want)
		}
	}
}
