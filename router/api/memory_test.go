package api

import "testing"

func TestMemoryAdvice(t *testing.T) {
	stream := &Stream{Held: Blocks{"device": 20, "host_pinned": 100}, LackingBlocks: 30}
	workers := []Worker{{Listeners: map[string]Listener{"0": {Stream: stream}, "1": {}}}}
	for want, load := range map[string]NodeLoad{
		"; add memory or nodes; the fleet needs about 1.6 GiB per node":                     {MemoryBudget: 1024 << 20, MemoryNeeded: 896 << 20, MemoryFill: 1},
		"; add memory or nodes; the fleet needs a --memory-limit of about 153 MiB per node": {MemoryBudget: 1024 << 20, IndexLimit: 100 << 20, MemoryFill: 1},
		"; add memory or nodes":                        {},
		"; there is room now, so they return with use": {MemoryBudget: 2048 << 20, MemoryNeeded: 896 << 20, MemoryFill: 0.5},
	} {
		if got := memoryAdvice([]Member{{Load: &load}, {Load: &load}, {}}, workers); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
