package snapshot

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/zeebo/xxh3"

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
	Path            string
	Bytes           int64
	Slots, Replicas int    // in the file
	Blocks          uint64 // held blocks, summed over all replicas
	Skipped         int    // slots omitted because they are too large
	Took            time.Duration
}

// Save writes a snapshot atomically. The function each must call emit once per slot. emit writes the record
// before it returns, and does not retain the dump. Errors come from the disk, ctx or each.
func Save(ctx context.Context, dir Dir, h Header, each func(emit func(Slot) error) error) (Result, error) {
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

func save(ctx context.Context, dir Dir, h Header, res *Result, each func(emit func(Slot) error) error) (err error) {
	file, err := dir.Create(tmpName)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	w := bufio.NewWriterSize(&syncingWriter{file: file}, 64<<10)
	if err := write(ctx, w, h, res, each); err != nil {
		return err
	}
	return errors.Join(w.Flush(), file.Sync())
}

// syncEvery bounds a snapshot's dirty pages, in bytes. They count toward a container's memory, and one large sync
// would stall the Raft log on the same disk.
const syncEvery = 16 << 20

type syncingWriter struct {
	file  File
	dirty int
}

func (w *syncingWriter) Write(b []byte) (written int, err error) {
	for written < len(b) && err == nil {
		var n int
		n, err = w.file.Write(b[written:min(len(b), written+syncEvery-w.dirty)])
		written, w.dirty = written+n, w.dirty+n
		if err == nil && w.dirty == syncEvery {
			w.dirty, err = 0, w.file.Sync()
		}
	}
	return written, err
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
	if err := each(func(s Slot) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		if len(s.Dump)%word != 0 || len(s.Dump) > MaxSlotBytes {
			return fmt.Errorf("dump of %v has %d bytes", s.SlotIncarnation, len(s.Dump))
		}
		sum := xxh3.NewSeed(uint64(res.Bytes)) // as checksum, without joining the parts
		for _, part := range [][]byte{appendRecordHead(nil, s), s.Dump} {
			_, _ = sum.Write(part)
			if err := put(part); err != nil {
				return err
			}
		}
		res.Slots++
		res.Replicas += s.Replicas
		return put(le.AppendUint64(nil, sum.Sum64()))
	}); err != nil {
		return err
	}
	foot := appendFoot(nil, uint64(res.Slots), uint64(res.Replicas), res.Bytes-first)
	return put(le.AppendUint64(foot, checksum(foot, res.Bytes)))
}

// blocks returns the number of blocks in the extents.
func blocks(all []indexer.Extent) (n uint64) {
	for i := range all {
		n += uint64(len(all[i].Locals))
	}
	return n
}
