package enginemodel

import (
	"slices"
	"testing"
	"time"
)

func TestRequestsWaitForAnAdapterSlotAndItsLoading(t *testing.T) {
	host := &memoryHost{jobs: make([]job, 4), free: 1}
	e := New(Hardware{Pass: 1, BatchTokens: 100, Slots: 10, AdapterSlots: 1, AdapterLoad: 10}, host)
	for id, adapter := range []int{1, 2, 1, 0} {
		e.SubmitWithAdapter(0, id, 1, 3, adapter)
	}
	e.Advance(time.Hour)
	var firstTokens []float64
	for _, j := range host.jobs {
		firstTokens = append(firstTokens, j.first.Seconds())
	}
	if want := []float64{11, 24, 11, 11}; !slices.Equal(firstTokens, want) {
		t.Errorf("first tokens after %v s, want %v", firstTokens, want)
	}
}

func TestLeastRecentlyUsedIdleAdapterIsUnloaded(t *testing.T) {
	a := Adapters{Slots: 3}
	a.Use(1)
	for _, id := range []int{2, 3, 2, 4} {
		a.Use(id)
		a.Release(id)
	}
	for id, want := range []bool{true, true, true, false, true} {
		if a.Loaded(id) != want {
			t.Errorf("adapter %d: loaded is %v", id, !want)
		}
	}
}
