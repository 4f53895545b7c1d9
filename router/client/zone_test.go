package client

import "testing"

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
