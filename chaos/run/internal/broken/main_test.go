package main

import (
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/internal/overlay"
	"github.com/kvcluster/kvcluster/chaos/run/internal/runner"
)

func TestDefectsMatchTheCode(t *testing.T) {
	if _, err := overlay.Write(t.TempDir(), "../../../..", variable, edits()); err != nil {
		t.Error(err)
	}
	for _, d := range defects {
		if !slices.Contains(runner.Kinds(), d.fault) {
			t.Errorf("%s: the runner has no fault %q", d.check, d.fault)
		}
	}
}
