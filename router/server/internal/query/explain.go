package query

import (
	"fmt"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// NodeState gives the state that an explanation reads beside the index.
type NodeState struct {
	View   func() *catalog.View
	Stream func() StreamFacts // of the explained rank
}

// StreamFacts is what a rank's stream may have missed. See server.StreamStatus.
type StreamFacts struct {
	State     string
	Stopped   bool // paused or failed
	Fetching  bool // older events
	Silent    bool // no event has arrived
	LastError string
	Degraded  string
	Refused   bool

	Dropped              uint64 // blocks, for lack of memory
	Orphans, OrphansLost uint64
	BlockSizeMismatches  uint64
	SeenBlockSize        uint32
}

// Subject is what a client wants explained.
type Subject struct {
	Group    *catalog.Group
	Instance string
	Rank     catalog.Rank
	Prompt   Prompt
}

// Explanation is the result of Explain. It is valid until the scorer's next request.
type Explanation struct {
	Subject
	// Completeness is left to the caller, who gets it from Scorer.End.
	Completeness Completeness
	// Doubts is left to the caller too.
	Doubts []api.Doubt

	explainedPath
	stops []stop
}

// stop is a block at which a score ends before the end of the prompt.
type stop struct {
	count  string // "device" or "all tiers"
	block  int
	causes []cause // most certain first
}

// cause is one reason, possible or certain.
type cause struct{ reason, text string }

// explainer performs the reads of one explanation.
type explainer struct {
	*Explanation
	scorer *Scorer
	node   NodeState
}

// Explain reads the rank's blocks with a scorer whose request has begun.
func Explain(s *Scorer, node NodeState, subject Subject) *Explanation {
	e := explainer{&Explanation{Subject: subject}, s, node}
	if e.Prompt.Kind == SequenceHashes {
		e.explainedPath = e.readSequence(e.Prompt.Hashes)
	} else {
		e.explainedPath = e.readBestPath()
	}
	e.findStops()
	if e.Rank.Condition != catalog.Current && e.walk.Longest() > 0 {
		s.NoteBehind(e.Instance, e.Rank.Rank, e.Rank.Condition)
	}
	return e.Explanation
}

// explainedPath is one hashing of the prompt, as the rank holds it.
type explainedPath struct {
	locals []uint64             // local hash of each block
	states []indexer.BlockState // of each block
	walk   Depths               // the score that /query gives it
	limit  *cause               // why the walk ends at a block that is held, if it does
}

var (
	partialChunk = &cause{"partial_chunk", "the block is held in a lower tier, but the engine loads only whole chunks and the prompt does not match one to its end"}
	noCheckpoint = &cause{"no_checkpoint", "the block is held, but a sliding-window or Mamba cache group has no state from which the engine could resume at or after it"}
)

// readBestPath returns the hashing of the prompt with the longest score.
func (e explainer) readBestPath() (best explainedPath) {
	for _, locals := range e.scorer.Paths(e.Group, &e.Prompt) {
		if p := e.readPath(locals); best.states == nil || p.walk.Longest() > best.walk.Longest() {
			best = p
		}
	}
	return best
}

// readSequence follows sequence hashes as far as one of the group's trees has them. No rank has stored the blocks
// after that, and their local hashes are unknown.
func (e explainer) readSequence(sequence []uint64) explainedPath {
	if len(sequence) == 0 {
		return explainedPath{}
	}
	first := e.scorer.Query(e.Group, sequence)
	q := indexer.SequenceQuery{Group: first.Group, Partition: first.Partition, Sequence: sequence}
	locals := e.scorer.AppendPath(nil, q)
	if e.Group.Traits.Hybrid {
		q.Anchor = indexer.HybridAnchor
		if hybrid := e.scorer.AppendPath(nil, q); len(hybrid) > len(locals) {
			locals = hybrid
		}
	}
	p := e.readPath(locals)
	p.locals = append(p.locals, make([]uint64, len(sequence)-len(p.locals))...)
	p.states = append(p.states, make([]indexer.BlockState, len(sequence)-len(p.states))...)
	return p
}

// readPath reads a path in the group's hybrid tree if the rank has used that, and otherwise in the plain one.
func (e explainer) readPath(locals []uint64) explainedPath {
	if len(locals) == 0 {
		return explainedPath{}
	}
	traits := groupTraits(e.Group)
	q := e.scorer.Query(e.Group, locals)
	if traits.Hybrid {
		hybrid := q
		hybrid.Anchor = indexer.HybridAnchor
		states := e.readStates(hybrid)
		if slices.ContainsFunc(states, func(b indexer.BlockState) bool { return b.Tiers != 0 || b.Evicted }) {
			return hybridPath(locals, states, traits)
		}
	}
	return plainPath(locals, e.readStates(q), traits)
}

func plainPath(locals []uint64, states []indexer.BlockState, traits indexer.Traits) explainedPath {
	held := tierWalk(states)
	p := explainedPath{locals: locals, states: states, walk: traits.WholeChunks(held)}
	if p.walk != held {
		p.limit = partialChunk
	}
	return p
}

func hybridPath(locals []uint64, states []indexer.BlockState, traits indexer.Traits) explainedPath {
	p := explainedPath{locals: locals, states: states, walk: traits.Resumed(indexer.Resumable(states))}
	for i := range states { // the other tiers stand for checkpoints
		states[i].Tiers &= indexer.Device.Mask() | indexer.Host.Mask()
	}
	if end := int(p.walk.Longest()); end < len(states) && states[end].Tiers != 0 {
		p.limit = noCheckpoint
	}
	return p
}

// readStates returns the block states of a path for the rank's incarnation. It reports no block as held or
// evicted unless that incarnation holds the slot both in the current view and at the read's pin.
func (e explainer) readStates(q indexer.Query) []indexer.BlockState {
	rank := &e.Rank
	states := e.scorer.Explain(q, indexer.Slot(rank.Slot), nil)
	g, ok := e.node.View().GroupByID(uint32(q.Group))
	if ok && rank.Incarnation <= e.scorer.Pin() {
		if h, live := g.Holder(rank.Slot); live && h.Incarnation == rank.Incarnation {
			return states
		}
	}
	for i := range states {
		states[i].Tiers = 0
		states[i].Evicted = false
	}
	return states
}

// tierWalk returns the depth that each tier reaches when it continues where the previous tier ended.
func tierWalk(states []indexer.BlockState) (d Depths) {
	at := 0
	for t := range d {
		for at < len(states) && states[at].Tiers.Has(indexer.Tier(t)) {
			at++
		}
		d[t] = uint32(at)
	}
	return d
}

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
	if block == 0 && e.Prompt.Kind == Tokens {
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
