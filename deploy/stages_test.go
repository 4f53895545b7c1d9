package deploy

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

func TestAnyFailedStageFailsTheRun(t *testing.T) {
	script, err := filepath.Abs("stages.sh")
	if err != nil {
		t.Fatal(err)
	}
	// The target slow fails unless release runs while it does.
	const makefile = "good last:\n\ttrue\nbad:\n\tfalse\nrelease:\n\ttouch released\nslow:\n\ttimeout 60 sh -c 'until rm released; do sleep 0.05; done'\n"
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "Makefile"), []byte(makefile), 0o644); err != nil {
		t.Fatal(err)
	}
	for _, args := range []string{"--beside,good,--background,good,--wait,last", "bad,last", "--beside,bad last,good", "--background,bad,--wait,--beside,last",
		"--background,slow,--beside,good,--wait,release,last"} {
		cmd := exec.Command(script, strings.Split(args, ",")...)
		cmd.Dir = dir
		out, err := cmd.CombinedOutput()
		if (err != nil) != strings.Contains(args, "bad") || !regexp.MustCompile(`(?s)in total.*last +\d+ s +\d+ CPU s  ok`).Match(out) {
			t.Errorf("%s: error %v, output:\n%s", args, err, out)
		}
	}
}

func TestStagesReportTheirOwnCPUTime(t *testing.T) {
	testtier.System.Require(t)
	script, err := filepath.Abs("stages.sh")
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(script, "--beside", "busy", "idle")
	cmd.Dir = t.TempDir()
	const makefile = "busy:\n\tsh -c 'ulimit -t 2; while :; do :; done'; touch ended\nidle:\n\ttimeout 300 sh -c 'until [ -e ended ]; do sleep 1; done; sleep 0.2'\n"
	if err := os.WriteFile(filepath.Join(cmd.Dir, "Makefile"), []byte(makefile), 0o644); err != nil {
		t.Fatal(err)
	}
	out, err := cmd.CombinedOutput()
	for _, want := range []string{`busy +\d+ s +[12] CPU s`, `idle +\d+ s +0 CPU s`} {
		if err != nil || !regexp.MustCompile(want).Match(out) {
			t.Errorf("want %s, got error %v and:\n%s", want, err, out)
		}
	}
}

func TestHelpListsEveryDescribedTarget(t *testing.T) {
	makefile, err := os.ReadFile("../Makefile")
	if err != nil {
		t.Fatal(err)
	}
	help, err := exec.Command("make", "-C", "..", "--no-print-directory", "help-all").Output()
	targets := regexp.MustCompile(`(?m)^(\S+):.*## `).FindAllStringSubmatch(string(makefile), -1)
	if err != nil || len(targets) == 0 {
		t.Fatalf("%d targets: %v", len(targets), err)
	}
	for _, m := range targets {
		if n := strings.Count(string(help), "  make "+m[1]+" "); n != 1 {
			t.Errorf("make help-all lists %s %d times", m[1], n)
		}
	}
	help, err = exec.Command("make", "-C", "..", "--no-print-directory", "help").Output()
	if n := strings.Count(string(help), "  make "); err != nil || n > 16 || !strings.Contains(string(help), "make help-all") {
		t.Errorf("make help lists %d targets: %v", n, err)
	}
}
