package main

import (
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/router/api"
)

// troubled returns 20 s of 1,000 queries each, of which the first seconds have the given results.
func troubled(seconds int, d driver.Demand) driver.Timeline {
	phase := cleanTimeline()[:20]
	for i := range phase {
		phase[i].Demand = driver.Demand{Complete: 1000}
		if i < seconds {
			phase[i].Demand = d
		}
	}
	return phase
}

func TestPeakChecksRejectTheirDefects(t *testing.T) {
	marked := driver.Demand{Marked: 1000}
	lasting := func(seconds int, d driver.Demand) outage {
		return findOutage(time.Now(), troubled(seconds, d), driver.Demand.Normal)
	}
	named := []api.Problem{{Kind: "queries_refused"}}
	for i, c := range []struct {
		want  string
		check func(*result)
	}{
		{"", func(r *result) {
			r.checkKill(lasting(2, marked), lasting(6, driver.Demand{Marked: 910, Failed: 90}), 1000, killAtQuarter)
		}},
		{"recovery", func(r *result) { r.checkKill(lasting(2, marked), lasting(7, marked), 1000, killAtQuarter) }},
		{"recovery", func(r *result) { r.checkKill(lasting(9, marked), lasting(16, marked), 1000, killAtQuarter) }},
		{"", func(r *result) { r.checkKill(lasting(2, marked), lasting(8, marked), 1000, killAtHalf) }},
		{"recovery", func(r *result) { r.checkKill(lasting(2, marked), lasting(10, marked), 1000, killAtHalf) }},
		{"scored", func(r *result) {
			r.checkKill(lasting(2, marked), lasting(3, driver.Demand{Marked: 890, Unscored: 110}), 1000, killAtQuarter)
		}},
		{"", func(r *result) { r.checkSurge(troubled(5, marked), 1000, minGoodput, lasting(5, marked)) }},
		{"goodput,recovery", func(r *result) { r.checkSurge(troubled(7, marked), 1000, minGoodput, lasting(6, driver.Demand{})) }},
		{"", func(r *result) { r.checkStatuses([]api.Status{{Problems: named}}) }},
		{"status", func(r *result) { r.checkStatuses([]api.Status{{}}) }},
		{"paused,status", func(r *result) {
			r.checkStatuses([]api.Status{{Problems: named, Backlogs: []api.Backlog{{Cause: "network", Paused: 1}}}})
		}},
		{"", func(r *result) { r.checkRequests(driver.Demand{Unscored: 100, Late: 49}) }},
		{"requests", func(r *result) { r.checkRequests(driver.Demand{Unscored: 100, Late: 50}) }},
		{"requests", func(r *result) { r.checkRequests(driver.Demand{Unscored: 100, Failed: 1}) }},
		{"load", func(r *result) { r.checkRequests(driver.Demand{Complete: 100}) }},
	} {
		var r result
		c.check(&r)
		if got := strings.ReplaceAll(r.Failures(), " ", ""); got != c.want {
			t.Errorf("case %d should fail %q:%v", i, c.want, &r)
		}
	}
}
