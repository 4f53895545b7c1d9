package tree

import (
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
)

// model is the test oracle for a lane. It stores every name individually in plain maps.
type model struct {
	replicas map[modelReplica]map[uint32][]modelName // by run, then position
}

type modelReplica struct{ partition, slot uint32 }

type modelName struct {
	path   string // the anchor and the local hashes from the root; see pathOf
	tiers  indexer.TierMask
	engine uint64
}

func newModel() *model { return &model{map[modelReplica]map[uint32][]modelName{}} }

func pathOf(anchor uint64, locals ...uint64) string {
	b := binary.LittleEndian.AppendUint64(nil, anchor)
	for _, l := range locals {
		b = binary.LittleEndian.AppendUint64(b, l)
	}
	return string(b)
}

// scores returns the expected result of a query. byPath is the result of model.index.
func scores(byPath map[string]map[uint32]indexer.TierMask, anchor uint64, locals []uint64) (rows []reference.Row, tiers []reference.TierRow) {
	type state struct {
		pos int
		d   [indexer.NumTiers]uint32
	}
	slots := map[uint32]*state{}
	if len(locals) == 0 {
		return nil, nil
	}
	for s := range byPath[pathOf(anchor, locals[:1]...)] {
		slots[s] = &state{}
	}
	for s, st := range slots {
		for t := range indexer.Tier(indexer.NumTiers) {
			for st.pos < len(locals) && byPath[pathOf(anchor, locals[:st.pos+1]...)][s].Has(t) {
				st.pos++
			}
			st.d[t] = uint32(st.pos)
		}
		if st.d[0] > 0 {
			rows = append(rows, reference.Row{Slot: indexer.Slot(s), Depth: st.d[0]})
		}
		if st.d[3] > st.d[0] {
			tiers = append(tiers, reference.TierRow{Slot: indexer.Slot(s), Depth: st.d})
		}
	}
	sortScores(rows, tiers)
	return rows, tiers
}

func sortScores(rows []reference.Row, tiers []reference.TierRow) {
	slices.SortFunc(rows, func(a, b reference.Row) int { return cmp.Compare(a.Slot, b.Slot) })
	slices.SortFunc(tiers, func(a, b reference.TierRow) int { return cmp.Compare(a.Slot, b.Slot) })
}

// index returns the tiers in which each slot holds each path of a partition.
func (m *model) index(partition uint32) map[string]map[uint32]indexer.TierMask {
	out := map[string]map[uint32]indexer.TierMask{}
	for k, runs := range m.replicas {
		if k.partition != partition {
			continue
		}
		for _, names := range runs {
			for _, n := range names {
				if n.tiers == 0 {
					continue
				}
				if out[n.path] == nil {
					out[n.path] = map[uint32]indexer.TierMask{}
				}
				out[n.path][k.slot] |= n.tiers
			}
		}
	}
	return out
}

// totals returns the expected values of Stats.Held, Stats.Distinct and Stats.Slots.
func (m *model) totals() (held [indexer.NumTiers]uint64, distinct, replicas uint64) {
	for p := range uint32(2) {
		for _, slots := range m.index(p) {
			distinct++
			for _, mask := range slots {
				for t := range indexer.Tier(indexer.NumTiers) {
					if mask.Has(t) {
						held[t]++
					}
				}
			}
		}
	}
	for _, runs := range m.replicas {
		if len(runs) > 0 {
			replicas++
		}
	}
	return held, distinct, replicas
}

// settle deletes the run if it has no live names.
func (m *model) settle(k modelReplica, run uint32) {
	for _, n := range m.replicas[k][run] {
		if n.tiers != 0 {
			return
		}
	}
	delete(m.replicas[k], run)
}
