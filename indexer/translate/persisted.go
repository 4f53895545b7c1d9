package translate

import "github.com/kvcluster/kvcluster/indexer"

// persistedCounts stores the counts that a dump of blocks would not contain, so that they survive failover, resync and
// snapshots. These are the counts of duplicate copies and of cache groups. Each count is one record, which the owners
// store like a block, below indexer.LedgerAnchor. A record uses the partition and frame of the block that it describes,
// so both change atomically.
//
// persistedformat.go has the encoding, persistedwrite.go updates the records at the end of a batch, and
// persistedinherit.go reads them after a failover.
//
// A cache group may hold a hash after its block is unmapped. The records of that hash then stay in their partition,
// which is its "home". Other counts of unmapped hashes have no partition and are not recorded. Losing them only lowers
// scores.
type persistedCounts struct {
	records  map[uint64][]record // the stored records that are not attached (cellrecords.go), by described hash
	peak     int                 // of len(records); see shrunk
	count    int                 // number of stored records
	attached int                 // number of those that are attached
	dirty    []uint64            // hashes whose records may have to change in this batch; but see newCellRecords

	// tails has, by index in partTable, the run that the next records extend, or 0. A run is a tail only while its last
	// record is stored, because a run can be extended only at a live name (rule N3).
	tails []uint32

	recalled map[uint64]uint16 // the result of recallHomes, until the batch has ended
}

// record is one count that is stored in the index.
type record struct {
	hash uint64 // the described hash
	encodedCount
	run       uint32 // index in runTable
	pos, part uint16 // position in the run, and index in partTable
}

const (
	// maxRecordRun limits the blocks of one run, because a run's storage is freed only with its last record.
	maxRecordRun = 64
	// maxRecordTail limits a run that later batches extend. The records of different batches may be dropped at very
	// different times, and the last one keeps the whole run's storage. That should not be much more than a run of its
	// own would take.
	maxRecordTail = 16
	// hashBytes and recordBytes estimate the memory for a described hash, and for each of its records.
	hashBytes   = 64
	recordBytes = 48
)

func newPersistedCounts() *persistedCounts {
	return &persistedCounts{records: map[uint64][]record{}}
}

// touch queues a hash whose counts have changed for writeRecords. l is nil without Config.PersistCounts.
func (l *persistedCounts) touch(h uint64) {
	if l != nil {
		l.dirty = append(l.dirty, h)
	}
}

// list adds a stored record that is not attached to a cell.
func (l *persistedCounts) list(r record) {
	l.records[r.hash] = append(l.records[r.hash], r)
	l.peak = max(l.peak, len(l.records))
}

// home returns the partition that has the records of a hash's counts, as an index in partTable. ok is false if the hash
// has no count, or only attached records.
func (l *persistedCounts) home(h uint64) (part uint16, ok bool) {
	for _, r := range l.records[h] {
		if r.encodedCount != doubtRecord {
			return r.part, true
		}
	}
	part, ok = l.recalled[h]
	return part, ok
}

func (l *persistedCounts) tail(part uint16) uint32 {
	if int(part) < len(l.tails) {
		return l.tails[part]
	}
	return 0
}

// reset forgets all records. The caller must retire their runs and send a clear to the owners.
func (l *persistedCounts) reset() {
	if l != nil {
		*l = *newPersistedCounts()
	}
}

func (l *persistedCounts) bytes() uint64 {
	if l == nil {
		return 0
	}
	return uint64(len(l.records)*hashBytes + (l.count-l.attached)*recordBytes)
}

// addRecord registers a record that the owners store. c is the cell with the same count, or nil if the caller does not
// know it.
func (t *Translator) addRecord(r *record, c *cell) {
	if c == nil {
		c = t.cellOf(r)
	}
	if !t.attachRecord(r.run, r.pos, c) {
		t.persisted.list(*r)
	}
	t.runs.at(r.run).records++
	t.persisted.count++
}

// dropRecord drops a stored record that is neither listed nor attached any more. The caller must call flushRanges
// afterwards.
func (t *Translator) dropRecord(run uint32, pos, blocks int) {
	rec := t.runs.at(run)
	t.addRange(indexer.OpDrop, indexer.Device, run, rec, pos, blocks)
	t.persisted.count--
	if pos+blocks == rec.length() && t.persisted.tail(rec.part) == run {
		t.persisted.tails[rec.part] = 0
	}
	rec.records--
	if rec.records == 0 {
		t.namespaces.release(0)
		t.runs.retire(&t.parts, run)
	}
}
