package deploy

import (
	"os"
	"regexp"
	"testing"
)

// checkChartFlags catches a renamed flag without Helm. TestKubernetes runs the rendered arguments.
func checkChartFlags(t *testing.T, b *binary) {
	for file, commands := range map[string][]string{
		"nodes.yaml": {"serve"}, "discovery.yaml": {"discover"}, "proxy.yaml": {"proxy"}, "_helpers.tpl": {"discover", "proxy"},
	} {
		text, err := os.ReadFile("helm/templates/" + file)
		if err != nil {
			t.Fatal(err)
		}
		flags := regexp.MustCompile(`[ "]--([a-z][a-z-]+)`).FindAllStringSubmatch(string(text), -1)
		if len(flags) == 0 {
			t.Errorf("%s has no flags", file)
		}
		for _, command := range commands {
			for _, m := range flags {
				if _, ok := b.commands[command].flags[m[1]]; !ok {
					t.Errorf("%s: kvcluster %s has no flag --%s", file, command, m[1])
				}
			}
		}
	}
}
