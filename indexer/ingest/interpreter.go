package ingest

import (
	"fmt"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/enginehash"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Interpreter decides what the events of one rank mean for the index: which cache group is indexed, what the other
// groups of a hybrid model contribute, how offloaded chunks map to blocks, and which stores only report blocks that
// the engine already holds. It passes the result to the translator, and returns everything else as Findings.
// events.go has its steps.
type Interpreter struct {
	*SlotWriter
	Heal    *Healing // observes every event
	Scratch *Scratch
	// WrongSize is the latest block size in an event that differs from the group's; 0 = none.
	WrongSize  uint32
	storedZero bool // an event has stored the hash 0; see findRoots
	zeroIsRoot bool // a device store has used the parent 0 for the root
	// The fields below belong to the incarnation, and Restart resets them.
	groups       groupFilter
	chunks       chunkState
	usage        usage
	adapters     map[string]*adapter // by name
	unproved     map[string]*adapter // the adapters whose earlier blocks are in doubt
	copies       copyState
	sparse       sparseChunks
	looseDropped uint64 // translate.Stats.LooseDropped at the latest reviewHoles
}

// Restart forgets what the events have shown, when the slot begins or inherits an incarnation. group is the indexed
// cache group of that incarnation, or -1 if none was chosen.
func (sl *Interpreter) Restart(group int64) {
	sl.chunks = chunkState{}
	sl.usage = usage{}
	sl.adapters = nil
	sl.unproved = nil
	sl.copies = copyState{}
	sl.Heal.followed = followedBlocks{}
	sl.sparse = sparseChunks{}
	sl.looseDropped = 0
	sl.groups = groupFilter{}
	if group >= 0 {
		sl.groups = groupFilter{has: true, chosen: group, kinds: map[int64]bool{group: true}}
	}
}

// Scratch holds buffers that the slots of a loop reuse from batch to batch.
type Scratch struct {
	items   []blockhash.Item // result of extraKeys
	names   []uint64         // engine hashes of blocks, derived from offload chunks; see chunkName
	waiting []waitingStore   // see waits
	chunk   enginehash.Chunk // see parentSearch
	found   Findings
}

// waitingStore is a tracked group's device store that waits for the store of the indexed group, with its kind of
// counting.
type waitingStore struct {
	event *event.Event
	count translate.Counting
}

// Findings is what a batch has revealed besides its blocks. The caller reports it before the frames are written.
type Findings struct {
	Bigram    bool             // the batch has the incarnation's first blocks that are hashed with look-ahead (EAGLE)
	Traits    []catalog.Traits // traits of the model that the catalog lacks; each is reported once per incarnation
	Untracked bool             // the cache groups have changed the slot's Condition
	Cleared   []string         // why the slot's blocks were cleared
	Lost      bool             // one of those clears was for the cache groups, so no replay restores the blocks
	Error     string           // the batch's latest error
}

// reportTraits adds traits that the catalog lacks to the findings.
func (sl *Interpreter) reportTraits(t catalog.Traits) {
	known := sl.groups.traits.Merge(sl.Source.Group.Traits)
	if known.Merge(t) != known {
		sl.groups.traits = known.Merge(t)
		sl.Scratch.found.Traits = append(sl.Scratch.found.Traits, t)
	}
}

// untrack records that an event's cache group cannot be tracked. The engine may then miss where the index has a
// checkpoint, so scores can be too high. Only the first such group is reported.
func (sl *Interpreter) untrack(ev *event.Event, remedy string) {
	if sl.groups.untracked == "" {
		sl.groups.untracked = fmt.Sprintf("cache group %d (block size %d, window %d) is not tracked, "+
			"so scores can be too high and responses are partial; %s",
			ev.Group, ev.BlockSize, ev.SlidingWindow, remedy)
		sl.Scratch.found.Untracked = true
	}
}

// noteLoss counts and reports that blocks were dropped because the engine's cache groups were not what the slot had
// assumed. The incarnation continues, but the engine holds blocks that the index lacks.
func (sl *Interpreter) noteLoss(why string) {
	f := &sl.Scratch.found
	sl.Missed = true // the engine still holds the blocks
	sl.Rebase(BlocksDiscarded)
	sl.N.Clears[CauseCacheGroups]++
	f.Cleared = append(f.Cleared, why)
	f.Lost = true
	f.Error = "blocks cleared: " + why
}
