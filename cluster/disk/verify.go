package disk

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"runtime/debug"
	"slices"
	"strings"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
)

// trapPanics runs fn, which accesses bbolt's memory mapping of raft.db, and converts the effects of a damaged
// file into errors. These are panics from bbolt's own checks, and memory faults beyond the end of a truncated
// file, which would otherwise end the process. bbolt's locks may stay held after a panic, so this process must
// not open the directory again.
func (f *Dir) trapPanics(fn func() error) error {
	done := make(chan error, 1)
	go func() {
		defer func() {
			if p := recover(); p != nil {
				done <- fmt.Errorf("%v", p)
			}
		}()
		debug.SetPanicOnFault(true) // affects only this goroutine
		done <- fn()
	}()
	return f.explainBolt(<-done)
}

// logExtent summarizes the content of raft.db.
type logExtent struct {
	first, last uint64 // the last contiguous range of entries; 0 = none
	term        uint64 // CurrentTerm, 0 = none
}

// checkLog reads and verifies the log and every snapshot. It opens raft.db read-only, so that a damaged file is
// never modified. The caller holds f.mu.
func (f *Dir) checkLog(snaps *raft.FileSnapshotStore) error {
	st, err := os.Stat(f.path(logFile))
	switch {
	case err == nil && st.Size() > 0:
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return f.explain(err, "be read")
	case f.mu.id.HasLog && err == nil:
		return f.damaged(logFile, nil, "is empty, but this node had a raft log")
	case f.mu.id.HasLog:
		return f.damaged(logFile, err, "is missing, but this node had a raft log")
	default:
		return nil // a new directory
	}
	var ext logExtent
	if err := f.trapPanics(func() (err error) {
		if ext, err = f.readBolt(); err != nil {
			return err
		}
		return f.readEntries(ext)
	}); err != nil {
		return err
	}
	return f.checkSnapshots(snaps, ext)
}

// readBolt walks all keys and values that Raft will read, and returns the extent of the log.
func (f *Dir) readBolt() (ext logExtent, err error) {
	db, err := bbolt.Open(f.path(logFile), 0o600, &bbolt.Options{Timeout: boltTimeout, ReadOnly: true})
	if err != nil {
		return ext, err
	}
	defer db.Close()
	err = db.View(func(tx *bbolt.Tx) error {
		logs, conf := tx.Bucket([]byte("logs")), tx.Bucket([]byte("conf"))
		if logs == nil || conf == nil {
			if f.mu.id.HasLog {
				return errors.New("its buckets are missing")
			}
			return nil // a crash during creation; nothing was acknowledged yet
		}
		if err := conf.ForEach(ext.checkValue); err != nil {
			return err
		}
		return logs.ForEach(func(k, v []byte) error {
			if len(k) != 8 {
				return fmt.Errorf("a key of %d bytes among its entries", len(k))
			}
			index := decodeIndex(k)
			// Raft leaves a gap where it has installed another server's snapshot. checkSnapshots
			// verifies that a snapshot covers the gap.
			if ext.first == 0 || index != ext.last+1 {
				ext.first = index
			}
			ext.last = index
			return nil
		})
	})
	return ext, err
}

// readEntries decodes the entries in ext as Raft will, and verifies their checksums.
func (f *Dir) readEntries(ext logExtent) error {
	if ext.first == 0 {
		return nil
	}
	bolt, err := raftboltdb.New(raftboltdb.Options{
		Path: f.path(logFile), BoltOptions: &bbolt.Options{Timeout: boltTimeout, ReadOnly: true},
	})
	if err != nil {
		return err
	}
	defer bolt.Close()
	for i := ext.first; i <= ext.last; i++ {
		var l raft.Log
		if err := bolt.GetLog(i, &l); err != nil {
			return fmt.Errorf("entry %d: %w", i, err)
		}
		if l.Index != i {
			return fmt.Errorf("entry %d calls itself %d", i, l.Index)
		}
		if err := unseal(&l); err != nil {
			return fmt.Errorf("entry %d: %w", i, err)
		}
		if l.Term > ext.term { // Raft stores a term before it accepts entries of that term
			return fmt.Errorf("entry %d has term %d, and the last one that this node knew of is said to be %d", i, l.Term, ext.term)
		}
	}
	return nil
}

func decodeIndex(k []byte) (n uint64) {
	for _, b := range k {
		n = n<<8 | uint64(b)
	}
	return n
}

// checkValue verifies a value of the stable store, such as a term or vote, and records the current term.
func (e *logExtent) checkValue(k, v []byte) error {
	val, err := unsealValue(k, v)
	if err != nil {
		return err
	}
	switch string(k) {
	case "CurrentTerm", "LastVoteTerm":
		if len(val) != 8 {
			return fmt.Errorf("%s has %d bytes instead of 8", k, len(val))
		}
		if string(k) == "CurrentTerm" {
			e.term = binary.BigEndian.Uint64(val)
		}
	}
	return nil
}

// checkSnapshots verifies that the newest readable snapshot and the log are contiguous. A newer, damaged
// snapshot causes only a warning if the log covers everything from the readable snapshot up to the damaged
// one. Raft then starts from the readable one.
func (f *Dir) checkSnapshots(snaps *raft.FileSnapshotStore, ext logExtent) error {
	names, err := f.snapshotNames()
	if err != nil {
		return f.explain(err, "be read")
	}
	damage := map[string]error{}
	var base uint64 // index of the newest readable snapshot
	for _, name := range names {
		m, r, err := f.openSnapshot(snaps, name)
		if err != nil {
			damage[name] = err
			continue
		}
		_ = r.Close() // it was only read
		base = max(base, m.Index)
	}
	for _, name := range slices.Sorted(maps.Keys(damage)) {
		var term, index, ms uint64
		if n, _ := fmt.Sscanf(name, "%d-%d-%d", &term, &index, &ms); n != 3 || index <= base {
			continue // not a Raft snapshot, or no newer than a readable one
		}
		if ext.first == 0 || ext.first > base+1 || ext.last < index {
			return f.damaged(snapshotsDir+"/"+name, nil, "is damaged, and the raft log does not reach back behind it (%v)", damage[name])
		}
		f.mu.damaged = append(f.mu.damaged, name)
		f.log.Warn("snapshot is damaged; the one before it and the log are used", "snapshot", name, "index", base, "error", damage[name])
	}
	if ext.first > base+1 {
		return f.damaged(logFile, nil, "begins at entry %d, but the snapshot that it follows is missing", ext.first)
	}
	for name := range damage {
		if err := f.setAside(name); err != nil {
			return err
		}
	}
	return nil
}

func (f *Dir) snapshotNames() ([]string, error) {
	entries, err := os.ReadDir(f.path(snapshotsDir))
	var names []string
	for _, e := range entries {
		if e.IsDir() && !strings.HasSuffix(e.Name(), ".tmp") {
			names = append(names, e.Name())
		}
	}
	return names, err
}
