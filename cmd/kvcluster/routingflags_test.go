package main

import (
	"runtime/debug"
	"testing"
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
