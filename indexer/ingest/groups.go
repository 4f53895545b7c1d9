package ingest

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// maxCacheGroups limits the entries of groupFilter.kinds.
const maxCacheGroups = 256

// groupFilter decides which KV cache group of an engine is indexed. One hash can occur in several groups, which evict
// it independently, so exactly one group is indexed: the first prefix-indexable one with the registered block size.
// Events without a group also belong to the indexed group, because some offload connectors name none.
//
// The other groups of a hybrid model are "tracked": the translator counts their blocks to find the checkpoints.
// hybrid.go finds those groups, and keeps what it learns in this struct too.
type groupFilter struct {
	kinds  map[int64]bool // by group: whether it is prefix-indexable, as learned from stores
	chosen int64          // the indexed group
	has    bool           // chosen is set

	traits      catalog.Traits // the traits that this slot has reported or found in the catalog
	untracked   string         // the warning about a group that is not tracked
	matchUnit   uint32         // the size of the stores of partial blocks; 0 = none seen
	hybrid      bool           // the model has tracked groups
	chunked     bool           // a store of chunked local attention was ignored as a possible report
	localChunks bool           // the model has chunked local attention
	named       bool           // a batch has had stores of a full-attention group and of another kind
	split       bool           // some group has smaller blocks than the registered ones

	otherSizes            []int64 // the full-attention groups without the registered block size
	unindexed             uint32  // the size of one of them, if they are several and none is indexed
	stateSize, windowSize uint32  // the largest blocks of the Mamba groups, and of the windows
	drafter               drafterSigns
}

// indexes reports whether group is the indexed cache group.
func (g *groupFilter) indexes(group int64) bool { return g.has && group == g.chosen }

// IndexedGroup returns the indexed cache group, or -1.
func (sl *Interpreter) IndexedGroup() int64 {
	if !sl.groups.has {
		return -1
	}
	return sl.groups.chosen
}

// WindowOnly reports whether the model has no full-attention group.
func (s *SlotWriter) WindowOnly() (only bool) {
	if s.Tr != nil {
		_, only = s.Tr.Hybrid()
	}
	return only
}

// Condition returns the rank's condition while its stream is current. The condition is Unindexed or Untracked if the
// engine's cache groups make the scores wrong. After a failover, the catalog's condition stays until a batch has shown
// the groups.
func (sl *Interpreter) Condition() catalog.Condition {
	switch g := &sl.groups; {
	case g.unindexed > 0, sl.Reg.Condition == catalog.Unindexed && !g.has:
		return catalog.Unindexed
	case g.untracked != "", sl.Reg.Condition == catalog.Untracked && !g.named:
		return catalog.Untracked
	}
	return catalog.Current
}

// verdict is a groupFilter's decision on a store event.
type verdict uint8

const (
	admit        verdict = iota // index the event
	otherGroup                  // it belongs to a group that is not indexed
	unnamedGroup                // the engine has several groups and does not name their kinds
	wrongSize                   // its block size differs from the registered one
	disproved                   // the indexed group has turned out not to be prefix-indexable
)

// admitGroup reports whether a store belongs to the indexed group and has the registered block size. A store that does
// not is counted, and the caller ignores it.
func (sl *Interpreter) admitGroup(ev *event.Event, now time.Time) bool {
	switch sl.groups.classify(ev, sl.Source.Group.BlockSize) {
	case admit:
		return true
	case wrongSize:
		sl.WrongSize = ev.BlockSize
		sl.N.WrongSizeBlocks += uint64(len(ev.Hashes))
		sl.N.Events[event.Stored][ResultWrongBlockSize]++
		sl.dropStores(ev.Tier, 1, DropWrongSize, now)
		return false
	case disproved:
		sl.dropIndexedGroup(fmt.Sprintf("cache group %d is not a full-attention group", ev.Group))
	case unnamedGroup:
		sl.untrack(ev, "the engine does not name the kinds of its cache groups: upgrade to vLLM 0.28 or later")
	}
	sl.N.OtherGroupBlocks += uint64(len(ev.Hashes))
	sl.N.Events[event.Stored][ResultOtherGroup]++
	return false
}

// admitRemoval reports whether a removal belongs to the indexed group. A removal that does not is counted, and the
// caller ignores it.
func (sl *Interpreter) admitRemoval(ev *event.Event) bool {
	if sl.groups.mayIndex(ev) {
		return true
	}
	sl.N.OtherGroupBlocks += uint64(len(ev.Hashes))
	sl.N.Events[event.Removed][ResultOtherGroup] += sentEvents(ev)
	return false
}

// dropIndexedGroup clears the slot's blocks because later events have shown that the wrong cache group was indexed. The
// next suitable store chooses a group again.
func (sl *Interpreter) dropIndexedGroup(why string) {
	sl.groups.has = false
	sl.N.Dropped += uint64(sl.Tr.Clear(indexer.AllTiers).Dropped)
	sl.noteLoss(why)
}

// inTrackedGroup reports whether an event belongs to a tracked cache group of a hybrid model.
func (sl *Interpreter) inTrackedGroup(ev *event.Event) bool {
	if sl.Tr == nil || ev.Group < 0 || ev.Group > math.MaxUint16 {
		return false
	}
	_, ok := sl.Tr.Group(uint16(ev.Group))
	return ok
}

// classify returns admit if a store event is to be indexed, and otherwise the reason why not. blockSize is the
// registered block size. While no cache group is indexed, the first admitted store that names a group makes that group
// the indexed one. classify also remembers whether each group is prefix-indexable, because some later events omit the
// group's kind.
func (g *groupFilter) classify(ev *event.Event, blockSize uint32) verdict {
	ok, known := ev.SpecKind.PrefixIndexable()
	if ev.Group < 0 {
		if known && !ok {
			return otherGroup
		}
		return checkBlockSize(ev, blockSize)
	}
	if known {
		if g.kinds == nil {
			g.kinds = map[int64]bool{}
		}
		if _, have := g.kinds[ev.Group]; have || len(g.kinds) < maxCacheGroups {
			g.kinds[ev.Group] = ok
		}
	} else if kind, learned := g.kinds[ev.Group]; learned {
		ok = kind
	} else {
		if ev.Group > 0 && ev.Tier == indexer.Device {
			return unnamedGroup
		}
		ok = ev.Group == 0 // an engine with a single group may omit the kind
	}
	switch {
	case g.indexes(ev.Group) && !ok:
		return disproved
	case !ok || g.has && ev.Group != g.chosen:
		return otherGroup
	}
	v := checkBlockSize(ev, blockSize)
	if v == wrongSize && g.partial(ev, blockSize) {
		v = otherGroup
		g.matchUnit = ev.BlockSize
	}
	if v == admit && !g.has && slices.Contains(g.otherSizes, ev.Group) {
		v = otherGroup // a partial store
	}
	if v == admit && !g.has {
		g.chosen = ev.Group
		g.has = true
	}
	return v
}

// partial reports whether a store announces the end of a prompt inside a full-attention block. vLLM sends such a
// partial store if it hashes smaller blocks than it allocates, but resumes there only with a Mamba group; see
// resumesInside.
func (g *groupFilter) partial(ev *event.Event, blockSize uint32) bool {
	if !g.hybrid || !deviceStore(ev) || ev.SpecKind == event.SpecOther {
		return false
	}
	smaller := ev.BlockSize > 0 && ev.BlockSize < blockSize
	return len(ev.Hashes) == 1 && smaller && blockSize%ev.BlockSize == 0
}

// resumesInside reports whether the engine resumes prompts at partial blocks of the given size, which the index does
// not score. vLLM does so if a Mamba group has larger blocks, and no sliding-window group has.
func (g *groupFilter) resumesInside(size uint32) bool {
	return g.stateSize > size && g.windowSize <= size
}

// checkBlockSize admits a store if it has the registered block size, consists of chunks of whole blocks, or has no
// content.
func checkBlockSize(ev *event.Event, blockSize uint32) verdict {
	hasContent := !ev.Placeholder && len(ev.Hashes) > 0
	if hasContent && ev.BlockSize != blockSize && chunkBlocks(ev, blockSize) == 0 {
		return wrongSize
	}
	return admit
}

// mayIndex reports whether a removal applies to the index. Until a group is chosen, all removals apply: only
// blocks without a group are indexed then, and a removal with a group may refer to them.
func (g *groupFilter) mayIndex(ev *event.Event) bool {
	return ev.Group < 0 || !g.has || ev.Group == g.chosen
}

// AppendWarnings appends the reasons why the engine's cache groups make scores inexact.
func (sl *Interpreter) AppendWarnings(causes []string) []string {
	if sl.groups.untracked != "" {
		causes = append(causes, sl.groups.untracked)
	}
	if size := sl.groups.unindexed; size > 0 {
		causes = append(causes, fmt.Sprintf("no score: the model's full-attention layers have several block sizes, which vLLM does not report; "+
			"unregister its workers and register them with --block-size %d", size))
	}
	if unit := sl.groups.matchUnit; unit > 0 && sl.groups.resumesInside(unit) && sl.WrongSize == 0 {
		why := "start it without --prefix-match-unit for exact scores"
		if sl.groups.split {
			why = "vLLM does so because a cache group has smaller blocks than the Mamba layers"
		}
		causes = append(causes, fmt.Sprintf("score too low: vLLM resumes inside blocks, every %d tokens, "+
			"and only whole blocks are indexed; %s", unit, why))
	}
	if sl.groups.chunked && sl.MissedStores() {
		causes = append(causes, "score too low: new prompts of a model with chunked local attention cannot be told from full reports; "+
			"register with no_full_reports, or clear the engine's prefix cache")
	}
	if sl.groups.drafter.windowOptional() {
		causes = append(causes, "score can be too low: "+
			"recomputed or loaded short prompts cannot be told from full reports of an engine with a DFlash drafter; "+
			"register with no_full_reports if no client asks for reports")
	}
	if sl.Heal.Unplaced() {
		causes = append(causes, fmt.Sprintf("score too low: the model has only sliding-window layers, "+
			"its events omit block positions, and no queried tokens have reproduced its hashes yet; "+
			"check --engine-hash-seed, or start vLLM with --prefix-cache-retention-interval %d", sl.Source.Group.BlockSize))
	}
	return causes
}
