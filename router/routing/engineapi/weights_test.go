package engineapi

import "testing"

func TestWeightsMatchDespiteNoiseButNotAfterTuning(t *testing.T) {
	sample := func(logprobs ...float64) *Weights {
		w := &Weights{logprobs: map[nextToken]float64{}}
		for prompt, logprob := range logprobs {
			w.logprobs[nextToken{prompt, "a"}] = logprob
		}
		return w
	}
	base := sample(-1, -2, -3, -4)
	for name, c := range map[string]struct {
		other *Weights
		want  bool
	}{
		"noise":             {sample(-1.04, -1.96, -3.08, -4), true},
		"one outlier":       {sample(-1, -2, -3, -9), true},
		"half have changed": {sample(-1, -2, -3.2, -3.8), false},
		"other tokens":      {sample(-1, -2), false},
		"other settings":    {&Weights{fingerprint: "other", logprobs: base.logprobs}, false},
	} {
		if base.Matches(c.other) != c.want || c.other.Matches(base) != c.want {
			t.Errorf("%s: want %v in both directions", name, c.want)
		}
	}
}
