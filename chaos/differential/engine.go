package differential

import (
	"iter"
	"slices"

	"github.com/kvcluster/kvcluster/chaos/model"
)

// engine simulates the cache of one rank, which determines the events that the rank can send.
type engine struct {
	has    [model.NumTiers]map[string]int // path -> physical copies
	copies bool                           // a repeated store adds a physical copy
}

func newEngine(copies bool) *engine {
	e := &engine{copies: copies}
	for t := range e.has {
		e.has[t] = map[string]int{}
	}
	return e
}

func (e *engine) resident(path []uint64, tier int) bool { return e.has[tier][key(path)] > 0 }

func (e *engine) anywhere(path []uint64) bool {
	k := key(path)
	for t := range e.has {
		if e.has[t][k] > 0 {
			return true
		}
	}
	return false
}

// prefixes yields each block's index in a prompt, and whether the tier holds the block.
func (e *engine) prefixes(prompt []uint64, tier int) iter.Seq2[int, bool] {
	return func(yield func(int, bool) bool) {
		whole := key(prompt)
		for i := range prompt {
			if !yield(i, e.has[tier][whole[:8*(i+1)]] > 0) {
				return
			}
		}
	}
}

// lead returns the number of leading blocks of a prompt that the tier holds.
func (e *engine) lead(prompt []uint64, tier int) int {
	for i, held := range e.prefixes(prompt, tier) {
		if !held {
			return i
		}
	}
	return len(prompt)
}

// accept applies a batch to the cache and returns its valid part. It drops the events and blocks that the
// engine could not have sent.
func (e *engine) accept(batch []Event) []Event {
	out := batch[:0:0]
	for _, ev := range batch {
		if e.acceptEvent(&ev) {
			out = append(out, ev)
		}
	}
	return out
}

func (e *engine) acceptEvent(ev *Event) bool {
	switch {
	case ev.Kind == model.Cleared:
		for t := range e.has {
			if ev.Tier == model.AllTiers || ev.Tier == t {
				clear(e.has[t])
			}
		}
		return true
	case ev.Kind == model.Removed:
		ev.Paths = slices.DeleteFunc(slices.Clone(ev.Paths), func(p []uint64) bool {
			k := key(p)
			if e.has[ev.Tier][k] == 0 {
				return true
			}
			if e.has[ev.Tier][k]--; e.has[ev.Tier][k] == 0 {
				delete(e.has[ev.Tier], k)
			}
			return false
		})
		return len(ev.Paths) > 0
	case ev.Placeholder:
		ev.Paths = slices.DeleteFunc(slices.Clone(ev.Paths), func(p []uint64) bool { return !e.anywhere(p) })
		for _, p := range ev.Paths {
			e.put(p, ev.Tier)
		}
		return len(ev.Paths) > 0
	}
	if len(ev.Blocks) == 0 || len(ev.Under) > 0 && !e.anywhere(ev.Under) {
		return false
	}
	path := slices.Clone(ev.Under)
	for _, l := range ev.Blocks {
		path = append(path, l)
		e.put(path, ev.Tier)
	}
	return true
}

func (e *engine) put(path []uint64, tier int) {
	k := key(path)
	if e.has[tier][k] == 0 || e.copies {
		e.has[tier][k]++
	}
}

// Valid removes the events that an engine could not send after the preceding steps. It makes a stream valid
// again after the shrinker has removed steps.
func Valid(steps []Step, m Mode) []Step {
	engines := map[int]*engine{}
	var out []Step
	for _, s := range steps {
		e := engines[s.Holder]
		if e == nil || s.End != GoesOn {
			e = newEngine(m.Copies)
			engines[s.Holder] = e
		}
		if s.End != GoesOn {
			out = append(out, s)
			continue
		}
		if s.Batch = e.accept(s.Batch); len(s.Batch) > 0 {
			out = append(out, s)
		}
	}
	return out
}
