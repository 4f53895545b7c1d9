package server

import (
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Package api has no dependencies, because other modules import it. Its problems therefore repeat the catalog's table.
func TestProblemsAgreeWithTheirDoubts(t *testing.T) {
	for _, d := range []catalog.Doubts{catalog.DoubtDegraded, catalog.DoubtEventsLost, catalog.DoubtUnknownEvents, catalog.DoubtUnusableStores} {
		reason := d.Reason()
		worker := api.Worker{Listeners: map[string]api.Listener{"0": {WarningKinds: []string{warningKind(d)}}}}
		text := ""
		for _, p := range api.Diagnose(&api.Status{}, nil, []api.Worker{worker}) {
			if p.Kind == reason.Name {
				text = p.Text
			}
		}
		if !strings.Contains(text, reason.Direction.String()) || !strings.Contains(text, reason.Remedy) {
			t.Errorf("the problem is %q, but the doubt is %+v", text, reason)
		}
	}
}
