package dynamo

import (
	"strings"
	"testing"
)

func TestOnlyAnUnchangedCacheSettlesADispute(t *testing.T) {
	held := func(blocks int) heldBlocks { return heldBlocks{{Worker: 1}: blocks} }
	for name, test := range map[string]struct {
		before, after heldBlocks
		want          string
	}{
		"the lower score":           {held(3), held(3), "kvcluster for 1"},
		"the higher score":          {held(5), held(5), "Dynamo's indexer for 1"},
		"another score":             {held(4), held(4), "neither for 1"},
		"an eviction":               {held(5), held(3), "cannot tell for 1"},
		"a failed second dump":      {held(0), nil, "cannot tell for 1"},
		"a rank outside the sample": {nil, nil, "cannot tell for 1"},
	} {
		c := comparison{
			sample:   sample{held: []heldBlocks{test.before}},
			ours:     results{scores: []scores{{device: held(3)}}},
			theirs:   results{scores: []scores{{device: held(5)}}},
			disputes: []int{0},
		}
		c.settle([]heldBlocks{test.after})
		if !strings.Contains(c.String(), test.want) {
			t.Errorf("%s: got %q, want %q", name, c, test.want)
		}
	}
}

func TestTwoEmptyIndexesAreNoEvidence(t *testing.T) {
	c := comparison{prompts: 1, equal: 1, blocks: 5}
	if c.verdict(false) == nil || c.verdict(true) == nil {
		t.Error("the comparison has passed")
	}
}
