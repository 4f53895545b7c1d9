package disktest

import (
	"bytes"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/snapshot"
)

// files gives one process access to the disk's index snapshot files.
type files struct{ dir *Dir }

// Files returns the directory in which the node keeps its index snapshot.
func (f *Dir) Files() snapshot.Dir { return files{f} }

func missing(op, name string) error { return &fs.PathError{Op: op, Path: name, Err: fs.ErrNotExist} }

// Open implements snapshot.Dir.
func (x files) Open(name string) (in io.ReadSeekCloser, err error) {
	err = x.dir.read(func(c *content) error {
		data, ok := c.files[name]
		if !ok {
			return missing("open", name)
		}
		in = fileReader{bytes.NewReader(data)}
		return nil
	})
	return in, err
}

type fileReader struct{ *bytes.Reader }

func (fileReader) Close() error { return nil }

// Create implements snapshot.Dir.
func (x files) Create(name string) (snapshot.File, error) {
	err := x.dir.write(true, func(c *content) error { c.files[name] = nil; return nil })
	if err != nil {
		return nil, err
	}
	return &fileWriter{dir: x.dir, name: name}, nil
}

// fileWriter buffers a file's data, which becomes visible only with Sync. It belongs to one goroutine.
type fileWriter struct {
	dir  *Dir
	name string
	data []byte
}

func (w *fileWriter) Write(b []byte) (int, error) {
	w.data = append(w.data, b...)
	return len(b), nil
}

// Sync implements snapshot.File.
func (w *fileWriter) Sync() error {
	d := w.dir.disk
	d.mu.Lock()
	delay := d.mu.fileDelay
	d.mu.Unlock()
	select {
	case <-time.After(delay):
	case <-w.dir.dead:
	}
	return w.dir.write(true, func(c *content) error { c.files[w.name] = slices.Clone(w.data); return nil })
}

func (w *fileWriter) Close() error { return nil }

// Rename implements snapshot.Dir.
func (x files) Rename(from, to string) error {
	return x.dir.write(false, func(c *content) error {
		data, ok := c.files[from]
		if !ok {
			return missing("rename", from)
		}
		c.files[to] = data
		delete(c.files, from)
		return nil
	})
}

// Remove implements snapshot.Dir.
func (x files) Remove(name string) error {
	return x.dir.write(false, func(c *content) error {
		if _, ok := c.files[name]; !ok {
			return missing("remove", name)
		}
		delete(c.files, name)
		return nil
	})
}

// Path implements snapshot.Dir.
func (x files) Path(name string) string {
	return fmt.Sprintf("%s/%s", x.dir.Identity().ServerID, name)
}

// Names returns the sorted names of all files.
func (d *Disk) Names() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Sorted(maps.Keys(d.mu.files))
}

// Damage flips the given bit of a file, counted modulo its size. With truncate, it truncates the file at that
// byte instead. It reports false if the file is missing or empty.
func (d *Disk) Damage(name string, bit uint64, truncate bool) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	data := slices.Clone(d.mu.files[name])
	if len(data) == 0 {
		return false
	}
	at := bit / 8 % uint64(len(data))
	if truncate {
		data = data[:at]
	} else {
		data[at] ^= 1 << (bit % 8)
	}
	d.mu.files[name] = data
	return true
}
