package ingest

import "testing"

func TestBaselineDecidesWhetherMissedBatchesMatter(t *testing.T) {
	for _, c := range []struct {
		name                        string
		events                      []BaselineEvent
		missedBatches, missedStores bool
	}{
		{"late join", nil, true, true},
		{"complete predecessor", []BaselineEvent{InheritedComplete}, true, false},
		{"clear", []BaselineEvent{CacheReplaced}, false, false},
		{"clear after a failover", []BaselineEvent{InheritedComplete, CacheReplaced}, false, false},
		{"loss after a clear", []BaselineEvent{CacheReplaced, BatchesLost}, true, true},
		{"wrong group after a failover", []BaselineEvent{InheritedComplete, BlocksDiscarded}, true, true},
		{"wrong group after a clear", []BaselineEvent{CacheReplaced, BlocksDiscarded}, true, true},
	} {
		s := SlotWriter{Missed: true}
		for _, e := range c.events {
			s.Rebase(e)
		}
		if s.MissedBatches() != c.missedBatches || s.MissedStores() != c.missedStores {
			t.Errorf("%s: MissedBatches is %v and MissedStores %v", c.name, s.MissedBatches(), s.MissedStores())
		}
	}
}
