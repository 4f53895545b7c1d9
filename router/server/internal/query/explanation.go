package query

import (
	"fmt"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

func tierList(m indexer.TierMask) string { return strings.Join(namesOfTiers(m), "+") }

func namesOfTiers(m indexer.TierMask) []string {
	names := []string{}
	for t, name := range TierNames {
		if m.Has(indexer.Tier(t)) {
			names = append(names, name)
		}
	}
	return names
}

// Response returns the explanation for JSON.
func (e *Explanation) Response() api.Explanation {
	size := uint64(e.Group.BlockSize)
	out := api.Explanation{
		Instance:  api.ID(e.Instance),
		Rank:      e.Rank.Rank,
		Model:     e.Group.Key.Model,
		Group:     e.Group.Key.RoutingGroup,
		BlockSize: e.Group.BlockSize,
		Tokens:    len(e.Prompt.Tokens),
		Blocks:    len(e.states),
		GPU:       uint64(e.walk[indexer.Device]) * size,
		CPU:       uint64(e.walk[indexer.Host]) * size,
		Disk:      uint64(e.walk[indexer.External]) * size,
		Stops:     []api.Stop{},
		Path:      make([]api.Block, len(e.states)),
		Partial:   e.Completeness.Partial,
		Stale:     e.Completeness.Stale,
		Doubts:    e.Doubts,
	}
	for _, s := range e.stops {
		stop := api.Stop{Count: s.count, Block: s.block, Reason: s.causes[0].reason}
		for _, c := range s.causes {
			stop.Causes = append(stop.Causes, api.Cause{Reason: c.reason, Text: c.text})
		}
		out.Stops = append(out.Stops, stop)
	}
	for i, s := range e.states {
		out.Path[i] = api.Block{Block: i, Hash: e.locals[i], Tiers: namesOfTiers(s.Tiers), Known: s.Known, Evicted: s.Evicted}
	}
	if out.Partial {
		out.Missing = append([]string{}, e.Completeness.Missing...)
	}
	if out.Stale && e.Completeness.MapAge > 0 {
		out.MapAgeMs = new(uint64(e.Completeness.MapAge.Milliseconds()))
	}
	return out
}

// AppendText appends the explanation as readable text. Consecutive blocks in the same state share a line.
func (e *Explanation) AppendText(b []byte) []byte {
	size := int(e.Group.BlockSize)
	b = fmt.Appendf(b, "worker %s rank %d, model %s, routing group %s, blocks of %d tokens\n",
		client.Printable(e.Instance), e.Rank.Rank, client.Printable(e.Group.Key.Model), client.Printable(e.Group.Key.RoutingGroup), size)
	b = fmt.Appendf(b, "prompt: %d complete blocks", len(e.states))
	if len(e.Prompt.Tokens) > 0 {
		b = fmt.Appendf(b, ", %d tokens (%d in an incomplete block do not count)", len(e.Prompt.Tokens), len(e.Prompt.Tokens)-len(e.states)*size)
	}
	b = fmt.Appendf(b, "\nscore: %d tokens on the device, %d with host memory, %d with all tiers\n\n",
		int(e.walk[indexer.Device])*size, int(e.walk[indexer.Host])*size, int(e.walk[indexer.External])*size)
	b = fmt.Appendf(b, "%-13s  %-17s  %s\n", "blocks", "tokens", "this rank")
	for i := 0; i < len(e.states); {
		n := i + 1
		for n < len(e.states) && e.states[n] == e.states[i] {
			n++
		}
		b = fmt.Appendf(b, "%-13s  %-17s  %s\n", blockRange(i, n-1), blockRange(i*size, n*size-1), describeBlock(e.states[i]))
		i = n
	}
	b = append(b, '\n')
	if len(e.stops) == 0 {
		b = append(b, "the whole prompt is held\n"...)
	}
	for _, s := range e.stops {
		b = fmt.Appendf(b, "the score (%s) stops at block %d:\n", s.count, s.block)
		for _, c := range s.causes {
			b = fmt.Appendf(b, "  - %s: %s\n", c.reason, client.Printable(c.text))
		}
	}
	for _, d := range e.Doubts {
		b = fmt.Appendf(b, "the score may be %s (%s): %s\n", d.Direction(), d.Reason, d.Text)
	}
	if e.Completeness.Partial {
		b = fmt.Appendf(b, "partial response, missing: %s\n", client.Printable(strings.Join(e.Completeness.Missing, ", ")))
	}
	if e.Completeness.Stale {
		b = append(b, "stale response: this node cannot confirm that its shard map is current"...)
		if e.Completeness.MapAge > 0 {
			b = fmt.Appendf(b, ": it may be %v old", e.Completeness.MapAge.Round(time.Millisecond))
		}
		b = append(b, '\n')
	}
	return b
}

func blockRange(from, to int) string {
	if from == to {
		return fmt.Sprint(from)
	}
	return fmt.Sprintf("%d-%d", from, to)
}

func describeBlock(s indexer.BlockState) string {
	switch {
	case s.Tiers != 0:
		return "held: " + tierList(s.Tiers)
	case s.Evicted && s.Known:
		return "evicted, known from another rank"
	case s.Evicted:
		return "evicted"
	case s.Known:
		return "not held, known from another rank"
	}
	return "not held by any rank"
}
