//go:build !race

package send

import (
	"testing"
	"testing/synctest"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// The random worlds detect each of these disabled rules. The scenario tests cover the remaining mutants.
// This file is excluded under the race detector, which finds nothing here, takes ten times as long and changes
// the detection probabilities.
func TestMutants(t *testing.T) {
	testtier.Long.Require(t)
	for name, broken := range map[string]mutant{
		"no hold-back":                       {noHold: true},
		"fill without clear":                 {noClear: true},
		"frames to copies that are not open": {sendClosed: true},
		"open copies survive the session":    {keepOpen: true},
		"open before the held frames":        {openFirst: true},
		"dump before the frames are applied": {earlyDump: true},
		"a fill beside other frames":         {beside: true},
		"local index not waited for":         {localLate: true},
	} {
		t.Run(name, func(t *testing.T) {
			const worlds = 60 // about one world in five detects the rarest mutant, depending on scheduling
			for seed := int64(1); seed <= worlds; seed++ {
				var wrong []string
				synctest.Test(t, func(t *testing.T) { _, wrong = random(t, seed, broken) })
				if len(wrong) > 0 {
					t.Logf("found in world %d: %.300s", seed, wrong[0])
					return
				}
			}
			t.Errorf("not found in %d worlds", worlds)
		})
	}
}
