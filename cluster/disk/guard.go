package disk

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
)

// store is the backend of a guard: raft-boltdb, or a failing store in tests.
type store interface {
	raft.LogStore
	raft.StableStore
}

// guard wraps the store in raft.db. It adds checksums, refuses entries when only the reserve is left, and
// releases ballast for writes that must succeed. Its fields are immutable.
type guard struct {
	dir  *Dir
	bolt store
}

var (
	_ raft.LogStore    = (*guard)(nil)
	_ raft.StableStore = (*guard)(nil)
	_ store            = (*raftboltdb.BoltStore)(nil)
)

func (g *guard) FirstIndex() (uint64, error) { return g.bolt.FirstIndex() }

func (g *guard) LastIndex() (uint64, error) { return g.bolt.LastIndex() }

// GetLog reads an entry and verifies its checksum. bbolt does not verify its pages, and a corrupted entry would
// make this node's state diverge from that of the others.
func (g *guard) GetLog(index uint64, log *raft.Log) error {
	if err := g.bolt.GetLog(index, log); err != nil {
		return err // unwrapped, because Raft compares it with ErrLogNotFound
	}
	if err := unseal(log); err != nil {
		return g.dir.damaged(logFile, err, "is damaged (entry %d: %v)", index, err)
	}
	return nil
}

func (g *guard) StoreLog(log *raft.Log) error { return g.StoreLogs([]*raft.Log{log}) }

// StoreLogs stores entries and returns once they are durable. It fails with ErrNoSpace when only the reserve is
// left, which makes a leader step down.
func (g *guard) StoreLogs(logs []*raft.Log) error {
	if err := g.checkReserve(); err != nil {
		return err
	}
	if err := g.dir.migrate(); err != nil {
		return err
	}
	sealed := make([]*raft.Log, len(logs))
	copies := make([]raft.Log, len(logs))
	for i, l := range logs {
		copies[i] = *l
		seal(&copies[i])
		sealed[i] = &copies[i]
	}
	if err := g.bolt.StoreLogs(sealed); err != nil {
		return g.explain(err)
	}
	return nil
}

// Full implements raftlog.LogStore.
func (g *guard) Full() bool { return g.dir.onlyReserveLeft() }

func (g *guard) checkReserve() error {
	if g.Full() {
		return newOperatorError(ErrNoSpace, nil, "No space is left on the disk of the data directory %s: the remainder is reserved for the Raft term and vote. Free disk space.", g.dir.cfg.Dir)
	}
	return nil
}

// DeleteRange deletes entries. On a full disk it uses the ballast, because compaction is what frees space
// inside raft.db.
func (g *guard) DeleteRange(first, last uint64) error {
	return g.writeUsingBallast(func() error { return g.bolt.DeleteRange(first, last) })
}

// Set stores a value and returns once it is durable.
func (g *guard) Set(key, val []byte) error {
	return g.writeUsingBallast(func() error { return g.bolt.Set(key, sealValue(key, val)) })
}

// SetUint64 stores a number and returns once it is durable.
func (g *guard) SetUint64(key []byte, val uint64) error {
	return g.Set(key, binary.BigEndian.AppendUint64(nil, val))
}

// Get reads a value and verifies its checksum, because a corrupted term or vote could make this server vote
// twice. Get and GetUint64 return the store's errors unwrapped, because Raft compares their text.
func (g *guard) Get(key []byte) ([]byte, error) {
	raw, err := g.bolt.Get(key)
	if err != nil {
		return nil, err
	}
	val, err := unsealValue(key, raw)
	if err != nil {
		return nil, g.dir.damaged(logFile, err, "is damaged (%v)", err)
	}
	return val, nil
}

func (g *guard) GetUint64(key []byte) (uint64, error) {
	val, err := g.Get(key)
	if err != nil {
		return 0, err
	}
	if len(val) != 8 {
		return 0, g.dir.damaged(logFile, nil, "is damaged (%s has %d bytes instead of 8)", key, len(val))
	}
	return binary.BigEndian.Uint64(val), nil
}

// writeUsingBallast performs a write whose failure could end the process. While the disk is full, it shrinks
// the ballast and retries. A retry is safe because bbolt rolls back a failed transaction.
func (g *guard) writeUsingBallast(write func() error) error {
	err := write()
	for err != nil && noSpace(err) && g.dir.shrinkBallast() {
		err = write()
	}
	if err != nil {
		return g.explain(err)
	}
	return nil
}

func (g *guard) explain(err error) error {
	if noSpace(err) {
		return g.dir.explain(err, "be written")
	}
	return fmt.Errorf("write %s: %w", g.dir.path(logFile), err)
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// sealSize is the size of the checksum that seal appends to an entry's extensions:
//
//	| existing extensions | CRC-32C of index, term, type, data and existing extensions, little-endian |
const sealSize = 4

func seal(l *raft.Log) {
	sum := entrySum(l, l.Extensions)
	l.Extensions = binary.LittleEndian.AppendUint32(append([]byte(nil), l.Extensions...), sum)
}

func unseal(l *raft.Log) error {
	n := len(l.Extensions) - sealSize
	if n < 0 {
		return fmt.Errorf("no checksum")
	}
	if binary.LittleEndian.Uint32(l.Extensions[n:]) != entrySum(l, l.Extensions[:n]) {
		return fmt.Errorf("wrong checksum")
	}
	l.Extensions = l.Extensions[:n:n]
	if n == 0 {
		l.Extensions = nil
	}
	return nil
}

func entrySum(l *raft.Log, ext []byte) uint32 {
	var head [17]byte
	binary.LittleEndian.PutUint64(head[0:], l.Index)
	binary.LittleEndian.PutUint64(head[8:], l.Term)
	head[16] = byte(l.Type)
	sum := crc32.Update(0, castagnoli, head[:])
	sum = crc32.Update(sum, castagnoli, l.Data)
	return crc32.Update(sum, castagnoli, ext)
}

// valueSeal is the marker between a value and the checksum that sealValue appends:
//
//	| value | 0 'c' 'r' 'c' | CRC-32C of key and value, little-endian |
//
// A value without the marker was stored by an earlier version. Values are numbers or addresses, and no address
// contains these bytes.
const valueSeal = "\x00crc"

func sealValue(key, val []byte) []byte {
	out := append(append([]byte(nil), val...), valueSeal...)
	return binary.LittleEndian.AppendUint32(out, valueSum(key, val))
}

func unsealValue(key, raw []byte) ([]byte, error) {
	n := len(raw) - len(valueSeal) - 4
	if n < 0 || string(raw[n:n+len(valueSeal)]) != valueSeal {
		return raw, nil
	}
	if binary.LittleEndian.Uint32(raw[n+len(valueSeal):]) != valueSum(key, raw[:n]) {
		return nil, fmt.Errorf("wrong checksum of %s", key)
	}
	return raw[:n:n], nil
}

func valueSum(key, val []byte) uint32 {
	return crc32.Update(crc32.Update(0, castagnoli, key), castagnoli, val)
}
