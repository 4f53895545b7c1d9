package scheduler

import (
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
)

func TestSilentTierLastsWhileResponsesShowIt(t *testing.T) {
	var k rank
	for _, step := range []struct {
		why                    string
		responses, unannounced int
		want                   string
	}{
		{"two requests overtook their events", 2, 900, ""},
		{"further hits", 20, 500, api.DoubtSilentTier},
		{"some new prompts", 10, 0, api.DoubtSilentTier},
		{"the tier is announced", 2 * hiddenMemory, 0, ""},
	} {
		for range step.responses {
			k.hidden.add(&Outcome{Unannounced: step.unannounced, Counts: api.Counts{ReportedPromptTokens: 1000}})
		}
		if got := k.doubt(); got != step.want {
			t.Errorf("%s: doubt %q, want %q", step.why, got, step.want)
		}
	}
}
