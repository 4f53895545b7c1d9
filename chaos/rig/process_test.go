package rig

import (
	"os"
	"strings"
	"testing"
)

func TestLauncherReportsExits(t *testing.T) {
	l := Launcher{Command: []string{"sh", "-c", `echo "$0 $WORDS"; exit 3`}, Dir: t.TempDir(), Env: []string{"WORDS=last words"}}
	if _, err := l.Start(t.Context(), "n1"); err == nil || err.Error() != "n1 ended (exit status 3):\nserve last words" {
		t.Errorf("a node that exits: %v", err)
	}
	l.Command = []string{"sleep"}
	p, err := l.Run("sleeper", "600")
	if err != nil {
		t.Fatal(err)
	}
	StopAll([]*Process{p})
	if err := p.Failure(); err != nil || p.Running() {
		t.Errorf("after Stop: running %v, failure %v", p.Running(), err)
	}
	l.Command = []string{"no-such-program"}
	if _, err := l.Start(t.Context(), "n2"); err == nil || !strings.Contains(err.Error(), "start n2") {
		t.Errorf("a missing program: %v", err)
	}
}

func TestClearSettings(t *testing.T) {
	kept := map[string]bool{"KVCLUSTER_SEEDS": false, "DYN_X": false, "KVCLUSTER_CI": true, "KVCLUSTER_TEST_X": true}
	for name := range kept {
		t.Setenv(name, "1")
	}
	ClearSettings()
	for name, want := range kept {
		if _, set := os.LookupEnv(name); set != want {
			t.Errorf("%s: set is %v, want %v", name, set, want)
		}
	}
}
