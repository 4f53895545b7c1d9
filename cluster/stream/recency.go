package stream

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/recency"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/translate"
)

// A full node drops the least recently used blocks. Events show only when a block was stored, so this file gives the
// translators two further inputs: the blocks that queries match, and the order of use that a slot had before a handover
// or a restart of the node.

const (
	// sampleFromFill is the share of its memory budget from which a node samples queries. The leader evens out the
	// nodes' memory, so all owners are sampling by the time that any node must drop blocks.
	sampleFromFill = 0.5
	// meanSampleDelay separates two samples. The delay is random, so that periodic clients are sampled fairly.
	meanSampleDelay = 50 * time.Millisecond
)

// SampleUses passes a sample of the blocks that queries match to note, until ctx is done. It samples only while the
// node uses at least sampleFromFill of its budget, which KeepBudget must be measuring. note must deliver each use to
// NoteUse at the slot's ingest node, and must not block.
func (m *Manager) SampleUses(ctx context.Context, index indexer.Index, note func(indexer.Use)) {
	for {
		var due <-chan time.Time
		measured := m.usageMeasured
		if m.Usage().Utilization() >= sampleFromFill {
			uses, _ := index.NextUses(ctx) // fails only at shutdown
			for _, use := range uses {
				note(use)
			}
			due = time.After(rand.N(2 * meanSampleDelay))
			measured = nil
		}
		select {
		case <-ctx.Done():
			return
		case <-due:
		case <-measured:
		}
	}
}

// NoteUse makes a block count as just used, if this node ingests its slot. It does not wait.
func (m *Manager) NoteUse(use indexer.Use) {
	m.postToTranslator(use, func(t *translate.Translator) { t.NoteUse(use.Engine) })
}

// NoteNamedUse is NoteUse for an index that omits engine hashes.
func (m *Manager) NoteNamedUse(use indexer.Use) {
	m.postToTranslator(use, func(t *translate.Translator) { t.NoteNamedUse(indexer.Name(use.Engine)) })
}

func (m *Manager) postToTranslator(use indexer.Use, note func(*translate.Translator)) {
	l, source := m.loopOfSlot(use.Group, use.Slot)
	if l == nil {
		return
	}
	l.tl.Post(func() {
		if sl := l.translatingSlot(source, use.Slot); sl != nil {
			note(sl.Tr)
		}
	})
}

// ordersOfUse returns, for each slot that has one, the order in which its runs were last used.
func (s *source) ordersOfUse() (orders []recency.Order) {
	for _, sl := range s.slots {
		if sl.Tr == nil {
			continue
		}
		if runs := sl.Tr.OrderOfUse(); len(runs) > 0 {
			orders = append(orders, recency.Order{Incarnation: sl.orderKey(), Runs: runs})
		}
	}
	return orders
}

func (sl *slot) orderKey() recency.Incarnation {
	return recency.Incarnation{Group: sl.Source.Group.ID, Slot: sl.Reg.Slot, ID: sl.Reg.Incarnation}
}

// Succession passes a slot's order of use to the translator that continues the slot, on another node or in this node's
// next process. No method may block.
type Succession interface {
	// Send gives an order to the successor in a handover.
	Send(successor string, order recency.Order)
	// Put keeps orders for this node's next process.
	Put(...recency.Order)
	// Take returns the runs of the order that a predecessor has left, or nil.
	Take(recency.Incarnation) []uint64
}

// noSuccession is the Succession of a standalone node.
type noSuccession struct{}

func (noSuccession) Send(string, recency.Order)        {}
func (noSuccession) Put(...recency.Order)              {}
func (noSuccession) Take(recency.Incarnation) []uint64 { return nil }
