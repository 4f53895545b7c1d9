package main

import (
	"fmt"
	"runtime/debug"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/routing"
)

func TestLongQueueLowersTheGCPercentageUnlessGOGCIsSet(t *testing.T) {
	const byUser = 200
	defer debug.SetGCPercent(debug.SetGCPercent(byUser))
	for _, c := range []struct {
		gogc      string
		longQueue bool
		want      int
	}{{"", true, 25}, {"", false, 100}, {"200", true, byUser}, {"200", false, byUser}} {
		t.Setenv("GOGC", c.gogc)
		paceCollector(c.longQueue)
		if got := debug.SetGCPercent(byUser); got != c.want {
			t.Errorf("%+v: the percentage is %d", c, got)
		}
	}
}

// The files in deploy are checked against the help.
func TestHelpGivesTheLongestDrain(t *testing.T) {
	want := fmt.Sprintf("them, up to %.0fm.", routing.MaxDrain.Minutes())
	if help := strings.Join(strings.Fields(ok(t, "proxy", "--help")), " "); !strings.Contains(help, want) {
		t.Errorf("no %q in %s", want, help)
	}
}
