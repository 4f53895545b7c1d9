package api

import (
	"fmt"
	"math"
)

// usableShare is the part of its budget at which a node is full.
const usableShare = 7.0 / 8

// ampleFill is the estimated need, over the present memory, that leaves headroom for an error of the estimate.
const ampleFill = 0.8

// memoryAdvice is the remedy for dropped blocks. It estimates the memory with which the live members would hold all
// blocks below MemoryLow, unless the figures are missing.
func memoryAdvice(members []Member, workers []Worker) string {
	var held, lacking uint64
	for _, w := range workers {
		for _, l := range w.Listeners {
			var widest uint64 // a block in several tiers is stored once
			for _, n := range l.Stats().Held {
				widest = max(widest, n)
			}
			held += widest
			lacking += l.Stats().LackingBlocks
		}
	}
	var nodes, needed, indexLimit, fullest float64
	for _, m := range members {
		if l := m.Load; l != nil && l.MemoryBudget > 0 {
			nodes++
			needed += float64(l.MemoryNeeded)
			indexLimit = max(indexLimit, l.MemoryFill*float64(l.IndexLimit))
			fullest = max(fullest, l.MemoryFill)
		}
	}
	growth := float64(held+lacking) / float64(max(1, held)) / MemoryLow
	const grow = "; add memory or nodes"
	switch {
	case held == 0, lacking == 0, nodes == 0:
		return grow
	case fullest*growth <= ampleFill:
		return "; there is room now, so they return with use"
	case fullest*growth <= 1:
		return grow
	case indexLimit > 0:
		return grow + "; the fleet needs a --memory-limit of about " + roughSize(indexLimit*growth) + " per node"
	}
	return grow + "; the fleet needs about " + roughSize(needed/nodes*growth/usableShare) + " per node"
}

// roughSize rounds up.
func roughSize(bytes float64) string {
	if bytes < 1<<30 {
		return fmt.Sprintf("%.0f MiB", math.Ceil(bytes/(1<<20)))
	}
	return fmt.Sprintf("%.1f GiB", math.Ceil(10*bytes/(1<<30))/10)
}
