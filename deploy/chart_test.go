package deploy

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

var comments = regexp.MustCompile(`(?m)^ *#.*|/\*.*\*/`)

// checkChartFlags catches another version or a renamed flag without Helm. TestKubernetes runs the rendered arguments.
func checkChartFlags(t *testing.T, b *binary) {
	chart, err := os.ReadFile("helm/Chart.yaml")
	if err != nil {
		t.Fatal(err)
	}
	out, err := exec.Command(b.path, "version").Output()
	if words := strings.Fields(string(out)); err != nil || !strings.Contains(string(chart), fmt.Sprintf("\nversion: %s\nappVersion: %[1]s\n", words[1])) {
		t.Errorf("Chart.yaml does not have the version of %s: %v", out, err)
	}
	for file, commands := range map[string][]string{
		"nodes.yaml": {"serve"}, "discovery.yaml": {"discover"}, "proxy.yaml": {"proxy"}, "picker.yaml": {"picker"},
		"_helpers.tpl": {"discover", "proxy", "picker"},
	} {
		text, err := os.ReadFile("helm/templates/" + file)
		if err != nil {
			t.Fatal(err)
		}
		if strings.Contains(string(text), "%v") {
			t.Errorf("%s prints a large number with an exponent; use kvcluster.text", file)
		}
		// The init container runs another command.
		args := regexp.MustCompile(`args: \[token.*`).ReplaceAllString(comments.ReplaceAllString(string(text), ""), "")
		flags := regexp.MustCompile(`[ "]--([a-z][a-z-]+)`).FindAllStringSubmatch(args, -1)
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

func TestReleasedChartNamesItsImage(t *testing.T) {
	testtier.System.Require(t)
	const image = "registry.example:5000/team/kvcluster:1.10"
	dir := t.TempDir()
	if out, err := exec.Command("dist/chart.sh", image, dir).CombinedOutput(); err != nil {
		t.Fatalf("chart.sh: %v\n%s", err, out)
	}
	packages, _ := filepath.Glob(filepath.Join(dir, "kvcluster-*.tgz"))
	if len(packages) != 1 {
		t.Fatalf("chart.sh wrote %v, want one package", packages)
	}
	out, err := exec.Command("../bin/helm", "template", "kvcluster", packages[0]).CombinedOutput()
	if err != nil || !strings.Contains(string(out), "image: "+strconv.Quote(image)) {
		t.Errorf("the package does not name %s: %v\n%s", image, err, out)
	}
}
