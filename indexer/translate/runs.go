package translate

import "github.com/kvcluster/kvcluster/indexer"

// runRecord describes one run of the slot in 32 bytes, without pointers. A free record keeps its run number
// and is reused only within its partition. That keeps the numbers of each partition dense without a second
// free list.
type runRecord struct {
	wire      uint32 // the run's number in frames (indexer.Run)
	part      uint16 // index in partTable
	hasParent bool   // the run does not begin at the root
	records   uint8  // the persisted counts that the run still holds; 0 for a run of blocks
	ns        uint32 // index in namespaceTable; in a free record, the next free record
	extent    uint32 // length (17) | units in use (15); 0 = not live
	parent    uint64 // engine hash of the block before the run
	used      uint64 // runTable.uses when the run was last stored, announced again or queried; 0 = unknown
}

const (
	runChunk   = 32
	lengthBits = 17
	lengthMask = 1<<lengthBits - 1
	oneUnit    = 1 << lengthBits
)

func (r *runRecord) length() int { return int(r.extent & lengthMask) }
func (r *runRecord) units() int  { return int(r.extent >> lengthBits) }

func (r *runRecord) name() indexer.Run { return indexer.Run(r.wire) }

// runTable holds the slot's run records. Units refer to a run by its index in this table.
type runTable struct {
	chunks  []*[runChunk]runRecord // index 0 is unused
	made    uint32                 // next index to allocate
	live    int                    // number of live runs
	retired []retiredRun           // emptied runs that are not yet reusable, oldest first
	batch   int                    // retired[batch:] were emptied in the open batch
	uses    uint64                 // number of calls of touch
	mem     *Memory                // allocates the chunks
}

// retiredRun is an emptied run, with the sequence of the batch that emptied it.
type retiredRun struct {
	seq uint64
	run uint32
}

func (r *runTable) init(mem *Memory) { *r = runTable{made: 1, mem: mem} }

func (r *runTable) at(run uint32) *runRecord { return &r.chunks[run/runChunk][run%runChunk] }

// find returns the record with a run number of a partition, or nil. A pool has a million runs, so find bisects the
// table: open appends the records of each partition in the order of their numbers, and they keep those numbers.
func (r *runTable) find(part uint16, name indexer.Run) *runRecord {
	for low, high := uint32(1), r.made; low < high; {
		middle := low + (high-low)/2
		next := middle
		for next < high && r.at(next).part != part {
			next++
		}
		switch {
		case next == high || r.at(next).name() > name:
			high = middle
		case r.at(next).name() < name:
			low = next + 1
		default:
			return r.at(next)
		}
	}
	return nil
}

// touch makes a run the most recently used one.
func (r *runTable) touch(rec *runRecord) {
	r.uses++
	rec.used = r.uses
}

// runOf returns the run of a block.
func (t *Translator) runOf(id uint32) *runRecord { return t.runs.at(t.blocks.run(id)) }

func (r *runTable) bytes() uint64 {
	return uint64(len(r.chunks))*(runChunk*32+8) + uint64(cap(r.retired))*16
}

// open returns the index of a new, empty run in a partition. It reuses a free record if there is one.
func (r *runTable) open(parts *partTable, part, ns uint32) uint32 {
	p := &parts.list[part]
	p.runs++
	r.live++
	if run := p.free; run != 0 {
		rec := r.at(run)
		p.free = rec.ns
		*rec = runRecord{wire: rec.wire, part: uint16(part), ns: ns}
		return run
	}
	run := r.make(runRecord{wire: p.wires, part: uint16(part), ns: ns})
	p.wires++
	return run
}

// make appends a record and returns its index.
func (r *runTable) make(rec runRecord) uint32 {
	run := r.made
	if run == maxRuns {
		panic("translate: runs exhausted") // unreachable with at most maxHeld blocks
	}
	r.made++
	if int(run/runChunk) == len(r.chunks) {
		r.chunks = append(r.chunks, (*[runChunk]runRecord)(allocate[runRecord](r.mem, runChunk)))
	}
	*r.at(run) = rec
	return run
}

// cancel frees a run that was opened but never appeared in a frame, so its number is reusable immediately.
func (r *runTable) cancel(parts *partTable, run uint32) {
	parts.list[r.at(run).part].runs--
	r.live--
	r.recycle(parts, run)
}

// retire queues an emptied run until its number may be reused (rule N4).
func (r *runTable) retire(parts *partTable, run uint32) {
	rec := r.at(run)
	rec.extent = 0
	parts.list[rec.part].runs--
	r.live--
	r.retired = append(r.retired, retiredRun{run: run})
}

// releaseUnits takes n adjacent units, which end with last, from a run's count after they were freed. It retires the run
// if it is empty.
func (t *Translator) releaseUnits(run uint32, rec *runRecord, last *[unitWords]uint64, n int) {
	if t.holes.byRun != nil {
		to := int32(unitPos(last[0]) + 4)
		t.holes.add(run, rec, hole{from: to - int32(4*n), to: to, last: last[4]})
	}
	rec.extent -= uint32(n) * oneUnit
	if rec.units() == 0 {
		t.namespaces.release(rec.ns)
		t.runs.retire(&t.parts, run)
		t.repeats.forgetRun(run)
	}
}

// recycle puts an empty run on the free list of its partition.
func (r *runTable) recycle(parts *partTable, run uint32) {
	rec := r.at(run)
	p := &parts.list[rec.part]
	rec.extent = 0
	rec.ns = p.free
	p.free = run
}

// endBatch makes the runs that this batch emptied reusable. With wait, that happens only when the batch is
// acknowledged.
func (r *runTable) endBatch(parts *partTable, seq uint64, wait bool) {
	if len(r.retired) == 0 {
		return
	}
	for i := r.batch; i < len(r.retired); i++ {
		r.retired[i].seq = seq
	}
	r.batch = len(r.retired)
	if !wait {
		r.acknowledge(parts, seq)
	}
}

// abandonBatch discards the runs that this batch emptied, so their numbers are never reused.
func (r *runTable) abandonBatch() { r.retired = r.retired[:r.batch] }

// acknowledge makes the runs reusable that the batches up to seq have emptied.
func (r *runTable) acknowledge(parts *partTable, seq uint64) {
	n := 0
	for n < r.batch && r.retired[n].seq <= seq {
		r.recycle(parts, r.retired[n].run)
		n++
	}
	r.batch -= n
	r.retired = append(r.retired[:0], r.retired[n:]...)
	if len(r.retired) == 0 && cap(r.retired) > 1024 {
		r.retired = nil
	}
}

// each visits every live run; visit may retire it.
func (r *runTable) each(visit func(run uint32, rec *runRecord)) {
	for run := uint32(1); run < r.made; run++ {
		if rec := r.at(run); rec.extent != 0 {
			visit(run, rec)
		}
	}
}

func (r *runTable) close() {
	for _, c := range r.chunks {
		release(r.mem, c[:])
	}
	*r = runTable{}
}
