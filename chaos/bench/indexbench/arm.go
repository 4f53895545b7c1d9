package indexbench

import (
	"errors"
	"maps"
	"math"
	"slices"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/meter"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/oplist"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/indexer/tree"
	"github.com/kvcluster/kvcluster/shard"
)

// laneUnderTest is a lane that runs in the caller's goroutine. A rejected frame is an error.
type laneUnderTest struct {
	*tree.Lane
	frame indexer.FrameBuilder
	runs  map[[2]uint32]indexer.Run // the next one, by slot and partition
	err   error
}

func openLane() *laneUnderTest { return openLaneWith(tree.LaneConfig{}) }

func openLaneWith(c tree.LaneConfig) *laneUnderTest {
	l := &laneUnderTest{runs: map[[2]uint32]indexer.Run{}}
	c.OnFault = func(_ indexer.Header, err error) { l.fail(err) }
	l.Lane = bench.Must(tree.OpenLane(c))
	return l
}

func (l *laneUnderTest) fail(err error) { l.err = errors.Join(l.err, err) }

// end closes the lane, and fails if it has had a fault.
func (l *laneUnderTest) end() { bench.Check(errors.Join(l.err, l.Close())) }

func (l *laneUnderTest) held() uint64 { return l.Stats().Held[indexer.Device] }

// liveBytes returns the bytes that the lane has in use.
func (l *laneUnderTest) liveBytes() float64 {
	return float64(report.Sum(slices.Collect(maps.Values(l.Stats().Bytes))))
}

// beginFrame starts l.frame, for rows that do without a translator.
func (l *laneUnderTest) beginFrame(slot int, part indexer.PartitionID) {
	l.frame.Reset(indexer.Header{Partition: part, Slot: indexer.Slot(slot), Incarnation: 1, AssignmentEpoch: 1})
}

// addRun adds a new run to l.frame, and returns its number.
func (l *laneUnderTest) addRun(slot int, part indexer.PartitionID, parent indexer.Parent, locals, engines []uint64) indexer.Run {
	key := [2]uint32{uint32(slot), uint32(part)}
	run := l.runs[key]
	l.runs[key]++
	lo, en := l.frame.Store(indexer.Device, run, 0, parent, len(locals))
	copy(lo, locals)
	copy(en, engines)
	return run
}

// storeRun applies one frame that stores a new run at the root. It then begins the slot's next frame in that partition.
func (l *laneUnderTest) storeRun(slot int, locals, engines []uint64) indexer.Run {
	part := partitionOf(locals[0])
	l.beginFrame(slot, part)
	run := l.addRun(slot, part, indexer.Parent{}, locals, engines)
	l.Apply(l.frame.Frame())
	l.beginFrame(slot, part)
	return run
}

// clearSlot passes on a frame for each partition that clears a slot, as its translator does.
func (l *laneUnderTest) clearSlot(slot int, apply func(indexer.Frame)) {
	for part := range indexer.PartitionID(shard.DefaultPartitions) {
		l.beginFrame(slot, part)
		l.frame.Clear(indexer.AllTiers)
		apply(l.frame.Frame())
	}
}

// chainHashes returns the local and engine hashes of chain c of a synthetic family.
func chainHashes(family uint64, c, blocks int) (locals, engines []uint64) {
	locals, engines = make([]uint64, blocks), make([]uint64, blocks)
	writeChain(family, c, locals, engines)
	return locals, engines
}

// writeChain is like chainHashes, but writes into the caller's slices.
func writeChain(family uint64, c int, locals, engines []uint64) {
	for i := range locals {
		locals[i] = oplist.Mix(family<<48 ^ uint64(c)<<20 ^ uint64(i))
		engines[i] = oplist.Mix(locals[i])
	}
}

// lookup is the result of a query with a row for each slot, which is what other indexers return.
type lookup struct {
	reference.Scores
	sets indexer.Sets
}

func (l *lookup) match(r indexer.Reader, q indexer.Query) {
	r.MatchSets(q, 0, &l.sets)
	l.Expand(l.sets.Scores)
}

// querier times lookups.
type querier struct {
	reader  *tree.Reader
	scores  lookup   // of the latest lookup
	samples []uint32 // in ticks
}

func (a *querier) match(locals []uint64) []reference.Row {
	q := queryOf(locals)
	t := meter.Ticks()
	a.scores.match(a.reader, q)
	a.samples = append(a.samples, meter.Since(t))
	return a.scores.Rows
}

// expect is match for a prompt of which a number of slots hold the same blocks.
func (a *querier) expect(locals []uint64, holders, blocks int) {
	if rows := a.match(locals); len(rows) != holders || rows[0].Depth != uint32(blocks) {
		wrong("%d rows for %d slots that hold %d blocks", len(rows), holders, blocks)
	}
}

// take returns the samples since the last call.
func (a *querier) take() (samples []uint32) {
	samples, a.samples = a.samples, nil
	return samples
}

// indexArm is a node's write and read path without threads or sockets. Each worker has a translator,
// whose frames go directly into one lane. Everything runs in the calling goroutine, so the process's
// CPU time is that of the index.
type indexArm struct {
	lane    *laneUnderTest
	reader  *tree.Reader
	memory  *translate.Memory
	workers []*translate.Translator
	seqs    []uint64
	sets    indexer.Sets
	scores  reference.Scores
	apply   func(indexer.Frame) error
}

// newIndexArm opens an empty index for the given number of workers.
func newIndexArm(workers int) *indexArm { return newIndexArmOn(openLane(), workers) }

func newIndexArmOn(lane *laneUnderTest, workers int) *indexArm {
	a := &indexArm{lane: lane, memory: translate.NewMemory(), workers: make([]*translate.Translator, workers), seqs: make([]uint64, workers)}
	a.reader = a.lane.NewReader()
	a.sendTo(a.lane.Apply)
	scratch := translate.NewScratch()
	for w := range a.workers {
		a.workers[w] = translate.New(translate.Config{
			Slot: indexer.Slot(w), Incarnation: 1, AssignmentEpoch: 1, BlockSize: 16, Memory: a.memory, Scratch: scratch,
			Partition: partitionOf, KeepParents: true,
		})
	}
	return a
}

// partitionOf places a chain as a node does.
func partitionOf(first uint64) indexer.PartitionID {
	return indexer.PartitionID(shard.Layout{Partitions: shard.DefaultPartitions}.Partition(0, first))
}

// sendTo replaces the destination of the frames.
func (a *indexArm) sendTo(apply func(indexer.Frame)) {
	a.apply = func(f indexer.Frame) error {
		apply(f)
		return nil
	}
}

func (a *indexArm) query(locals []uint64) {
	if len(locals) == 0 {
		a.sets.Reset()
		return
	}
	a.reader.MatchSets(queryOf(locals), 0, &a.sets)
}

func (a *indexArm) rows() []reference.Row {
	a.scores.Expand(a.sets.Scores)
	return a.scores.Rows
}

// begin starts the worker's next batch.
func (a *indexArm) begin(worker uint32) *translate.Translator {
	t := a.workers[worker]
	a.seqs[worker]++
	t.Begin(a.seqs[worker])
	return t
}

func (a *indexArm) end(t *translate.Translator, o translate.Outcome) {
	if o.Err != nil {
		a.lane.fail(o.Err)
	}
	if err := t.End(a.apply); err != nil {
		a.lane.fail(err)
	}
}

func (a *indexArm) store(worker uint32, hasParent bool, parent uint64, locals, keys []uint64) {
	t := a.begin(worker)
	a.end(t, t.Store(translate.Store{
		Tier: indexer.Device, HasParent: hasParent, Parent: parent, Engines: keys,
		Content: blockhash.Content{Locals: locals},
	}))
}

func (a *indexArm) remove(worker uint32, keys []uint64) {
	t := a.begin(worker)
	a.end(t, t.Remove(indexer.Device, keys))
}

func (a *indexArm) ahead(worker uint32, hasParent bool, parent uint64, keys []uint64) {
	a.workers[worker].Ahead(hasParent, parent, keys)
}

func (a *indexArm) counts() (held, distinct uint64) {
	s := a.lane.Stats()
	return s.Held[indexer.Device], s.Distinct
}

// play applies an operation unless it is a query.
func (a *indexArm) play(op *oplist.Op) {
	switch op.Kind {
	case oplist.Stored:
		a.store(op.Worker, op.HasParent, op.Parent, op.Contents, op.Keys)
	case oplist.Removed:
		a.remove(op.Worker, op.Keys)
	}
}

// mappedBytes returns the bytes that the tree and the translators use outside the Go heap.
func (a *indexArm) mappedBytes() float64 {
	_, translators := a.memory.Reserved()
	return float64(translators) + a.lane.liveBytes()
}

// livePerBlock returns the bytes in use per held block, including the heap's growth.
func livePerBlock(a arm, grown meter.Memory) float64 {
	held, _ := a.counts()
	return (a.mappedBytes() + grown.Heap) / float64(held)
}

// parts returns the bytes in use by purpose, and the bytes reserved from the kernel.
func (a *indexArm) parts() map[string]uint64 {
	s := a.lane.Stats()
	out := map[string]uint64{"tree reserved": s.Reserved, "tree limbo": s.Limbo}
	for name, n := range s.Bytes {
		out["tree "+name] = n
	}
	out["translators reserved"], out["translators"] = a.memory.Reserved()
	return out
}

func (a *indexArm) trim() { a.memory.Trim(math.MaxInt) }

// close checks that the tree holds the translators' blocks, and releases them.
func (a *indexArm) close() {
	mapped := report.Sum(bench.Map(a.workers, func(t *translate.Translator) uint64 { return t.Stats().Mapped }))
	if held := a.lane.held(); held != mapped {
		wrong("the tree holds %d blocks, the translators %d", held, mapped)
	}
	a.release()
}

func (a *indexArm) release() {
	for _, t := range a.workers {
		t.Close()
	}
	a.reader.Close()
	a.lane.end()
}

// queryOf returns a query for the partition that a node would choose.
func queryOf(locals []uint64) indexer.Query {
	return indexer.Query{Partition: partitionOf(locals[0]), Locals: locals}
}
