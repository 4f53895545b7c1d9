package pacedfleet

import (
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/meter"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/indexer/tree"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// inlineNode decodes, translates and indexes a fleet's messages on one thread, without sockets.
type inlineNode struct {
	*Fleet
	decoder  *event.Decoder
	lane     *tree.Lane
	current  *ingest.Interpreter
	payloads []byte
	messages []inlineMessage
	frames   []indexer.Frame
	words    indexer.Frame // of those frames

	next             int // the first worker of the next round
	operations       int
	ingest, indexing time.Duration
}

type inlineMessage struct {
	slot     *ingest.Interpreter
	from, to int // in payloads
}

type inlineSubscriber struct {
	*inlineNode
	slot *ingest.Interpreter
}

func (s inlineSubscriber) Write(frames []byte) (int, error) {
	from := len(s.payloads)
	s.payloads = append(s.payloads, frames[len(appendMessageHead(nil, 0)):]...)
	s.messages = append(s.messages, inlineMessage{s.slot, from, len(s.payloads)})
	return len(frames), nil
}

func openInlineNode(b *testing.B, c Config) *inlineNode {
	f, err := Open(b.Context(), c)
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(f.Close)
	n := &inlineNode{Fleet: f, decoder: event.NewDecoder(event.DecoderConfig{KeepSparse: true, MergeRemovals: true})}
	n.lane, err = tree.OpenLane(tree.LaneConfig{OnFault: func(_ indexer.Header, err error) { b.Fatal(err) }})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { n.lane.Close() })
	n.decoder.Announce(func(hasParent bool, parent uint64, hashes []uint64) { n.current.Tr.Ahead(hasParent, parent, hashes) })
	out := &ingest.Output{Emit: func(f indexer.Frame) error {
		n.words = append(n.words, f...)
		n.frames = append(n.frames, n.words[len(n.words)-len(f):])
		return nil
	}}
	source := &catalog.Source{Group: &catalog.Group{BlockSize: BlockSize}}
	config := translate.Config{
		BlockSize:     BlockSize,
		Incarnation:   1,
		Partition:     func(uint64) indexer.PartitionID { return 0 },
		PersistCounts: true,
		TrustDevice:   true,
		Memory:        translate.NewMemory(),
		Scratch:       translate.NewScratch(),
	}
	b.Cleanup(func() { config.Memory.Close() })
	scratch := new(ingest.Scratch)
	healing := &ingest.HealLoop{Healer: ingest.NewHealer()}
	for i, w := range f.workers {
		config.Slot = indexer.Slot(i)
		writer := &ingest.SlotWriter{Out: out, Source: source}
		writer.SetTranslator(translate.New(config))
		slot := &ingest.Interpreter{SlotWriter: writer, Heal: &ingest.Healing{SlotWriter: writer, Loop: healing}, Scratch: scratch}
		w.publisher.setSubscribed(inlineSubscriber{n, slot}, true)
	}
	return n
}

// roundWorkers send few enough bytes for the CPU cache, like a read from their sockets.
const roundWorkers = 20

// round has the next workers serve one request each.
func (n *inlineNode) round(b *testing.B) {
	for range roundWorkers {
		n.operations += n.Complete(n.next)
		n.next = (n.next + 1) % n.Workers
	}
	now := time.Now()
	n.ingest += meter.ThreadCPUOf(func() {
		for _, m := range n.messages {
			n.current = m.slot
			batch, err := n.decoder.Decode(n.payloads[m.from:m.to])
			if err != nil {
				b.Fatal(err)
			}
			m.slot.Advance(m.slot.Seq + 1)
			m.slot.Begin()
			m.slot.Apply(batch.Events, now)
			m.slot.End()
		}
	})
	n.indexing += meter.ThreadCPUOf(func() {
		for _, f := range n.frames {
			n.lane.Apply(f)
		}
	})
	n.payloads = n.payloads[:0]
	n.messages = n.messages[:0]
	n.frames = n.frames[:0]
	n.words = n.words[:0]
}

// openFullNode returns a node whose workers have begun to evict.
func openFullNode(b *testing.B, group StateGroup, batches int) *inlineNode {
	const workers, fillRequests = 400, 8
	n := openInlineNode(b, Config{Workers: workers, PromptBlocks: 96, Turns: 3, Batches: batches, Capacity: 512, Engine: Engine{Group: group}})
	for range fillRequests * workers / roundWorkers {
		n.round(b)
	}
	n.operations = 0
	n.ingest = 0
	n.indexing = 0
	return n
}

// BenchmarkIngest gives the CPU of a block operation from the payload to the tree, for each kind of model and
// interleaved with a plain one. With five batches per request, it plays the events of `kvbench release --only models`.
// That also counts the sockets and the hop to the lane, so its ratios are lower.
func BenchmarkIngest(b *testing.B) {
	for _, kind := range []struct {
		name  string
		group StateGroup
	}{{"window", Window}, {"mamba", Mamba}, {"window-all", WindowAll}} {
		for _, batches := range []int{5, RequestBatches} {
			b.Run(fmt.Sprintf("%s/batches=%d", kind.name, batches), func(b *testing.B) {
				runtime.LockOSThread()
				defer runtime.UnlockOSThread()
				plain := openFullNode(b, StateGroup{}, batches)
				n := openFullNode(b, kind.group, batches)
				for b.Loop() {
					plain.round(b)
					n.round(b)
				}
				b.ReportMetric(n.perOperation(n.ingest), "ingest-ns/block")
				b.ReportMetric(n.perOperation(n.indexing), "tree-ns/block")
				base := plain.perOperation(plain.ingest + plain.indexing)
				b.ReportMetric(base, "plain-ns/block")
				b.ReportMetric(n.perOperation(n.ingest+n.indexing)/base, "over-plain")
				if held := n.lane.Stats().Held[indexer.Device]; held < uint64(n.Held()) {
					b.Fatalf("the tree holds %d blocks of %d", held, n.Held())
				}
			})
		}
	}
}

func (n *inlineNode) perOperation(cpu time.Duration) float64 {
	return float64(cpu) / float64(n.operations)
}
