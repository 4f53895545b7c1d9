package registry

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"time"
)

const (
	pollEvery = 50 * time.Millisecond
	// settleTime covers coarse timestamps: a directory may change twice under one modification time.
	settleTime = time.Second
)

// files keeps each record in ROOT/v1/BUCKET/NAME. Dynamo's processes delete a file that is untouched for 10 s.
type files struct {
	root      string
	announced map[string]Record // by path
}

// NewFiles returns the back end for a directory, which need not exist yet.
func NewFiles(root string) Backend { return &files{root: root} }

func (*files) Close() {}

func (*files) Moves() bool { return true }

func (f *files) path(key Key) string {
	var name strings.Builder
	for _, c := range []byte(key.Name) {
		if '0' <= c && c <= '9' || 'a' <= c|0x20 && c|0x20 <= 'z' {
			name.WriteByte(c)
		} else {
			fmt.Fprintf(&name, "%%%02X", c)
		}
	}
	return filepath.Join(f.root, "v1", key.Bucket, name.String())
}

// directory is the latest scan of a bucket.
type directory struct {
	modified time.Time // of the directory
	recheck  time.Time // when to scan once more although it is unchanged; zero = never
	files    map[Key]file
}

type file struct {
	info   fs.FileInfo
	record *Record
}

func (f *files) Follow(ctx context.Context, t *Table) error {
	poll := time.NewTicker(pollEvery)
	defer poll.Stop()
	scans := map[string]*directory{}
	for {
		began, changed := time.Now(), false
		for bucket := range buckets {
			scan, err := f.scan(bucket, scans[bucket])
			if err != nil {
				return err
			}
			scans[bucket], changed = scan, changed || scan != scans[bucket]
		}
		if changed {
			records := map[Key]*Record{}
			for _, scan := range scans {
				for key, file := range scan.files {
					records[key] = file.record
				}
			}
			t.replace(records, began)
		}
		select {
		case <-poll.C:
		case <-ctx.Done():
			return nil
		}
	}
}

// scan returns last, which is nil at first, if the bucket is unchanged.
func (f *files) scan(bucket string, last *directory) (*directory, error) {
	dir, scan := filepath.Join(f.root, "v1", bucket), &directory{files: map[Key]file{}}
	switch info, err := os.Stat(dir); {
	case err == nil:
		scan.modified = info.ModTime()
	case !errors.Is(err, fs.ErrNotExist):
		return nil, err
	}
	switch {
	case last == nil:
		last, scan.recheck = &directory{}, time.Now().Add(settleTime)
	case !scan.modified.Equal(last.modified):
		scan.recheck = time.Now().Add(settleTime)
	case last.recheck.IsZero() || time.Now().Before(last.recheck):
		return last, nil
	}
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, entry := range entries {
		name, err := url.PathUnescape(entry.Name())
		if err != nil || strings.HasPrefix(name, ".") || !entry.Type().IsRegular() || !matters(bucket, name) {
			continue
		}
		key := Key{Bucket: bucket, Name: name}
		switch file, err := readRecord(filepath.Join(dir, entry.Name()), last.files[key]); {
		case err == nil:
			scan.files[key] = file
		case !errors.Is(err, fs.ErrNotExist):
			return nil, err
		}
	}
	return scan, nil
}

// readRecord returns last if the path still names that file. Dynamo replaces files and never rewrites them.
// An endpoint is always read, because after two quick moves its file may have the same inode and size again.
func readRecord(path string, last file) (file, error) {
	info, err := os.Lstat(path)
	if err != nil {
		return file{}, err
	}
	if os.SameFile(info, last.info) && info.Size() == last.info.Size() && last.record.Type != Endpoint {
		return last, nil
	}
	r, err := os.Open(path)
	if err != nil {
		return file{}, err
	}
	defer r.Close()
	data, err := io.ReadAll(io.LimitReader(r, maxRecord+1))
	return file{info, parse(data)}, err
}

func (f *files) Announce(_ context.Context, _ *Table, endpoints []*Record, held []Key) (err error) {
	wanted, now := map[string]Record{}, time.Now()
	for _, r := range endpoints {
		path := f.path(KeyOf(r))
		wanted[path] = *r
		if f.announced[path] == *r && os.Chtimes(path, now, now) == nil {
			continue
		}
		if failure := write(path, r.encode()); failure != nil {
			err, wanted[path] = errors.Join(err, failure), Record{}
		}
	}
	for _, key := range held {
		_ = os.Chtimes(f.path(key), now, now) // the table will show if it is gone
	}
	for path := range f.announced {
		if _, ok := wanted[path]; !ok {
			err = errors.Join(err, remove(path))
		}
	}
	f.announced = wanted
	return err
}

// write makes a file appear whole. Dynamo ignores names that begin with .tmp_.
func write(path string, data []byte) error {
	temporary := filepath.Join(filepath.Dir(path), ".tmp_"+rand.Text())
	if err := os.MkdirAll(filepath.Dir(path), 0o777); err != nil {
		return err
	}
	defer os.Remove(temporary)
	if err := os.WriteFile(temporary, data, 0o666); err != nil {
		return err
	}
	if err := os.Link(temporary, path); !errors.Is(err, fs.ErrExist) {
		return err
	}
	return os.Rename(temporary, path)
}

func remove(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// Replace is not atomic. Of two simultaneous changes the later one stays, and both processes see that.
func (f *files) Replace(_ context.Context, key Key, old, next *Record) error {
	switch now, err := readRecord(f.path(key), file{}); {
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return err
	case !reflect.DeepEqual(now.record, old):
		return nil
	case next == nil:
		return remove(f.path(key))
	}
	return write(f.path(key), next.encode())
}
