package snapshot

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// File names in the data directory.
const (
	FileName = "copies.snap"
	BadName  = "copies.bad" // an unusable snapshot, renamed by Load
	tmpName  = "copies.tmp"
)

// Result describes a snapshot that was written or loaded.
type Result struct {
	Path          string
	Bytes         int64
	Slots, Copies int    // Copies is the number of replicas
	Blocks        uint64 // held blocks, summed over all replicas
	Skipped       int    // slots omitted because they are too large
	Took          time.Duration
}

// Save writes a snapshot atomically. The function each must call emit once per slot. emit writes the record
// before it returns, and does not retain the dump. Errors come from the disk, ctx or each.
func Save(ctx context.Context, dir Folder, h Header, each func(emit func(Slot) error) error) (Result, error) {
	start := time.Now()
	res := Result{Path: dir.Path(FileName)}
	if err := save(ctx, dir, h, &res, each); err != nil {
		_ = dir.Remove(tmpName)
		return res, fmt.Errorf("snapshot %s: %w", res.Path, err)
	}
	if err := dir.Rename(tmpName, FileName); err != nil {
		return res, fmt.Errorf("snapshot %s: %w", res.Path, err)
	}
	res.Took = time.Since(start)
	return res, nil
}

func save(ctx context.Context, dir Folder, h Header, res *Result, each func(emit func(Slot) error) error) (err error) {
	file, err := dir.Create(tmpName)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	w := bufio.NewWriterSize(file, 64<<10)
	if err := write(ctx, w, h, res, each); err != nil {
		return err
	}
	return errors.Join(w.Flush(), file.Sync())
}

// write writes a whole file to w.
func write(ctx context.Context, w io.Writer, h Header, res *Result, each func(emit func(Slot) error) error) error {
	head, err := appendHead(nil, h)
	if err != nil {
		return err
	}
	put := func(b []byte) error {
		n, err := w.Write(b)
		res.Bytes += int64(n)
		return err
	}
	if err := put(head); err != nil {
		return err
	}
	first := res.Bytes
	var buf []byte
	if err := each(func(s Slot) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		if len(s.Dump)%word != 0 || len(s.Dump) > MaxSlotBytes {
			return fmt.Errorf("dump of %v has %d bytes", s.SlotLife, len(s.Dump))
		}
		// The checksum needs the record in one buffer. A slot has to fit into memory anyway.
		buf = append(appendRecordHead(buf[:0], s), s.Dump...)
		buf = le.AppendUint64(buf, checksum(buf, res.Bytes))
		res.Slots++
		res.Copies += s.Copies
		return put(buf)
	}); err != nil {
		return err
	}
	foot := appendFoot(nil, uint64(res.Slots), uint64(res.Copies), res.Bytes-first)
	return put(le.AppendUint64(foot, checksum(foot, res.Bytes)))
}

// blocks returns the number of blocks in the stretches.
func blocks(all []indexer.Stretch) (n uint64) {
	for i := range all {
		n += uint64(len(all[i].Locals))
	}
	return n
}
