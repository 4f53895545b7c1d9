package picker

import (
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

func TestSidecarHeadersAreRemovedUnlessAllowed(t *testing.T) {
	for allowed, want := range map[bool][]string{false: routingtest.SidecarHeaders, true: nil} {
		r := newRig(t, func(cfg *Config) { cfg.AllowSidecarHeaders = allowed })
		g := r.open().send(requestHeaders(false), requestBody(hello, true))
		if reply := g.next(); !slices.Equal(g.sidecarHeaders, want) {
			t.Errorf("allowed %v: %s removes %v", allowed, reply, g.sidecarHeaders)
		}
		g.cancel()
	}
}
