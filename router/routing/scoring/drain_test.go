package scoring

import (
	"maps"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
)

func TestConversationCountsOnItsLatestRankUntilItIsIdle(t *testing.T) {
	s := New(t.Context(), Config{})
	serve := func(conversation, rank uint64) {
		(&Result{scorer: s, opening: conversation}).Served(&scheduler.Target{ID: rank})
	}
	serve(1, 7)
	serve(2, 7)
	serve(3, 9)
	for other := range uint64(maxConversations / 2) { // the first three are now in the map's older generation
		serve(100+other, 10)
	}
	serve(2, 8)
	for idle, want := range map[time.Duration]map[uint64]uint32{0: {7: 1, 8: 1}, api.ConversationIdle: {7: 0, 8: 0}} {
		got := map[uint64]uint32{7: 0, 8: 0}
		if s.CountConversations(time.Now().Add(idle), got); !maps.Equal(got, want) {
			t.Errorf("after %v: %v, want %v", idle, got, want)
		}
	}
}
