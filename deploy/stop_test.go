package deploy

import (
	"os"
	"regexp"
	"testing"
	"time"
)

// checkStopTimeouts checks that supervisors wait for a picker's drain, and then for the node in its process.
func checkStopTimeouts(t *testing.T, f files, b *binary) {
	const nodeStop = 645 * time.Second
	find := func(text, pattern, unit string) time.Duration {
		m := regexp.MustCompile(pattern).FindStringSubmatch(text)
		if m == nil {
			t.Fatalf("no %s in:\n%s", pattern, text)
		}
		d, err := time.ParseDuration(m[1] + unit)
		if err != nil {
			t.Fatal(err)
		}
		return d
	}
	help := b.help(t, "picker")
	drain := find(help, `them,\s+up\s+to\s+(\w+)`, "")
	for name, needed := range map[string]time.Duration{
		"kvcluster.service":  find(help, `--drain-delay=(\w+)`, "") + drain + nodeStop,
		"kvcluster@.service": nodeStop, // these two run only nodes
		"compose.yaml":       nodeStop,
	} {
		if got := find(f[name], `(?:TimeoutStopSec=|stop_grace_period: )(\d+)`, "s"); got != needed {
			t.Errorf("%s waits %v; its command needs %v", name, got, needed)
		}
	}
	for _, name := range []string{"helm/templates/proxy.yaml", "helm/templates/picker.yaml"} {
		template, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		if got := find(string(template), `"drain" "(\w+)"`, ""); got != drain {
			t.Errorf("%s assumes a drain of %v instead of %v", name, got, drain)
		}
	}
}
