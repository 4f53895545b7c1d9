package e2e

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/api"
)

func TestBenchLoadSurvivesTheLossOfItsOnlyAddress(t *testing.T) {
	testtier.Long.Require(t)
	c := startChosenBinary(t)
	for _, name := range []string{"n1", "n2", "n3"} {
		c.start(name)
	}
	c.awaitBalanced(3)
	const flags = "--workers 6 --cache-tokens 20480 --prompt-tokens 256 --requests 2 --max-factor 2 --window 10s"
	args := append([]string{"bench", "load", "--server", c.nodes["n1"].url, "--chart", filepath.Join(t.TempDir(), "chart.svg")}, strings.Fields(flags)...)
	log := filepath.Join(c.dir, "bench.log")
	bench, err := rig.Start(exec.Command(c.bin, args...), log)
	if err != nil {
		t.Fatal(err)
	}
	defer bench.Kill()
	await(t, 2*time.Minute, func() string {
		if !strings.Contains(lastLines(log, 100), "playing") {
			return "the benchmark plays no load yet"
		}
		return ""
	})
	c.kill("n1")

	_ = bench.Wait(5 * time.Minute) // whether the load holds depends on the machine
	out := lastLines(log, 100)
	t.Log(out)
	for _, want := range []string{`0 wrong`, `n1: no report`, `n2: [\d.]+ of [\d.]+ cores.* GiB`, `n3: [\d.]+ of [\d.]+ cores.* GiB`} {
		if !regexp.MustCompile(want).MatchString(out) {
			t.Errorf("the output lacks %s", want)
		}
	}
	var left []api.Worker
	if call(t, "GET", c.anyURL()+"/workers", nil, &left); len(left) > 0 {
		t.Errorf("%d workers are left", len(left))
	}
}
