package explain

import (
	"fmt"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/server/internal/request"
)

// findStops finds where the device score and the whole tier walk end, and why.
func (e explainer) findStops() {
	device := int(e.walk[indexer.Device])
	all := int(e.walk.Longest())
	if len(e.states) == 0 {
		text := fmt.Sprintf("%d tokens are less than one block of %d", len(e.Prompt.Tokens), e.Group.BlockSize)
		e.addStop("all tiers", 0, cause{"prompt_too_short", text})
		return
	}
	if device < all {
		text := "the block is held in " + tierList(e.states[device].Tiers) + ", not on the device"
		e.addStop("device", device, cause{"lower_tier", text})
	}
	switch {
	case all == len(e.states):
	case e.limit != nil:
		e.addStop("all tiers", all, *e.limit)
	case e.states[all].Tiers != 0:
		text := "the block is held in " + tierList(e.states[all].Tiers) +
			", but an earlier block is only in a lower tier: a score cannot return to a higher tier"
		e.addStop("all tiers", all, cause{"tier_order", text})
	default:
		e.addStop("all tiers", all, e.causes(all)...)
	}
}

func (e explainer) addStop(count string, block int, causes ...cause) {
	e.stops = append(e.stops, stop{count, block, causes})
}

// causes lists the reasons why a rank may lack a block, most certain first.
func (e explainer) causes(block int) (out []cause) {
	add := func(reason, format string, a ...any) { out = append(out, cause{reason, fmt.Sprintf(format, a...)}) }
	st := e.node.Stream()
	if e.states[block].Evicted {
		if st.Dropped > 0 {
			add("evicted", "the engine evicted the block, or it is one of %d blocks of this rank that were dropped to stay within the memory budget or --memory-limit",
				st.Dropped)
			return out
		}
		add("evicted", "the engine stored the block and later evicted it")
		return out
	}
	if block == 0 && e.Prompt.Kind == request.Tokens {
		if ns := e.otherNamespace(); ns != "" {
			add("other_namespace", "the same tokens are held %s: the query's lora_name and cache_salt must be those of the request", ns)
			return out
		}
	}
	if st.Refused {
		add("refused", "the engine's hashes do not identify prefixes, so its blocks are not indexed")
	}
	if st.BlockSizeMismatches > 0 {
		add("other_block_size", "the engine sends blocks of %d tokens and is registered with %d: %d stores were left out",
			st.SeenBlockSize, e.Rank.BlockSize, st.BlockSizeMismatches)
	}
	switch {
	case st.Stopped:
		add("stream_"+st.State, "the stream is %s: what the engine does now is not seen; last error: %q", st.State, st.LastError)
	case st.Fetching:
		add("stream_"+st.State, "the stream is %s: older events are still being fetched", st.State)
	case st.Silent:
		add("no_events", "no event of this rank has arrived yet (stream %s)", st.State)
	}
	if st.Degraded != "" {
		add("degraded", "events may be missing, the block's among them: %s", st.Degraded)
	}
	if st.Dropped > 0 {
		add("memory_limit", "%d blocks of this rank were dropped to stay within the memory budget or --memory-limit; the block may be among them",
			st.Dropped)
	}
	if st.Orphans > 0 || st.OrphansLost > 0 {
		add("orphaned", "%d blocks wait for a parent that was never announced (%d gave up waiting); the block may be among them",
			st.Orphans, st.OrphansLost)
	}
	others := "no other rank holds it now"
	if e.states[block].Known {
		others = "another rank has stored it"
	}
	add("never_announced", "this rank never stored the block, or cleared it, or evicted it too long ago for the eviction log; %s", others)
	return out
}

// otherNamespace looks for the prompt's first block in the default namespace and in those that the group's
// ranks are registered with. It describes the namespace in which the rank holds the block, or returns "".
func (e explainer) otherNamespace() string {
	tried := map[uint64]bool{e.Prompt.Seed(): true}
	try := func(lora, salt string) bool {
		seed := blockhash.NamespaceSeed(lora, salt)
		if tried[seed] {
			return false
		}
		tried[seed] = true
		first := blockhash.AppendTokens(nil, e.Prompt.Tokens[:e.Group.BlockSize], int(e.Group.BlockSize), seed)
		state := e.readStates(e.scorer.Query(e.Group, first))
		return state[0].Tiers != 0
	}
	if try("", "") {
		return "without LoRA and salt"
	}
	for _, w := range e.node.View().Workers() {
		if w.Group.ID != e.Group.ID {
			continue
		}
		for _, x := range w.Ranks {
			if try(x.Lora, x.Salt) {
				return fmt.Sprintf("under LoRA %q and salt %q", x.Lora, x.Salt)
			}
		}
	}
	return ""
}
