package client

import (
	"log/slog"
	"strings"
	"testing"
	"time"
)

func TestSpreadPrefersItsZone(t *testing.T) {
	withCluster(t, func(t *testing.T, f *fakeCluster) {
		f.client, _ = NewWithOptions("service", Options{Spread: true, Transport: f, Zone: "without-nodes"})
		f.wantEven(t, "a", "b", "c")
		f.client, _ = NewWithOptions("service", Options{Spread: true, Transport: f, Zone: "zone-b"})
		f.wantEven(t, "b")
		f.set("b", fakeNode{down: true})
		f.wantEven(t, "a", "c")
	})
}

func TestZonesAreComparedWithoutCaseAndSpace(t *testing.T) {
	withCluster(t, func(t *testing.T, f *fakeCluster) {
		f.set("D", fakeNode{})
		for zone, node := range map[string]string{"Zone-B": "b", " zone-c\n": "c", "zone-d": "D"} {
			f.client, _ = NewWithOptions("service", Options{Spread: true, Transport: f, Zone: zone})
			f.wantEven(t, node)
		}
	})
}

func TestZoneWithoutNodesIsLoggedOnce(t *testing.T) {
	for zone, want := range map[string]int{"zone-x": 1, "ZONE-A": 0, " ": 0, "": 0} {
		withCluster(t, func(t *testing.T, f *fakeCluster) {
			f.client, _ = NewWithOptions("service", Options{Spread: true, Transport: f, Zone: zone, Logger: slog.New(slog.NewTextHandler(&f.log, nil))})
			responders(t, f.client, 600)
			time.Sleep(time.Minute)
			text := f.log.String()
			if strings.Count(text, "\n") != want || strings.Count(text, `zone=zone-x node_zones="[zone-a zone-b zone-c]"`) != want {
				t.Errorf("zone %q, log:\n%s", zone, text)
			}
		})
	}
}
