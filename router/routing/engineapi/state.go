package engineapi

import (
	"context"
	"io"
)

// An engine can lose the use of its cached blocks without an event: an idle vLLM announces the clear of its sleep only
// with its next step, and no engine announces the path from which it loads an adapter.

// maxAdapterPaths bounds the adapters that are remembered of one engine.
const maxAdapterPaths = 1 << 12

// CacheDiscarded reports whether a vLLM sleeps at a level that discards its cache, and whether its metrics can say so.
// Unlike /is_sleeping, they need neither its development mode nor its scheduler. It fails only if a later attempt may
// learn more.
func (e Engine) CacheDiscarded(ctx context.Context) (discarded, reported bool, err error) {
	err = e.exchange(ctx, "/metrics", nil, func(response io.Reader) error {
		return scanMetric(response, "vllm:engine_sleep_state", func(labels map[string]string, value float64) {
			state := labels["sleep_state"]
			reported = true
			discarded = discarded || value == 1 && (state == "weights_offloaded" || state == "discard_all")
		})
	})
	if passing(err) {
		return false, false, err
	}
	return discarded, reported, nil
}

// AdapterPaths has the path from which an engine has last loaded each adapter. It keeps those that were unloaded,
// because their blocks stay.
type AdapterPaths map[string]string

// Update adds a model list, and reports whether an adapter's name has come from another path.
func (p AdapterPaths) Update(models []Model) (moved bool) {
	for _, m := range models {
		if m.Parent != "" && m.Root != "" {
			before, known := p[m.ID]
			moved = moved || known && before != m.Root
			if !known && len(p) == maxAdapterPaths {
				clear(p)
			}
			p[m.ID] = m.Root
		}
	}
	return moved
}
