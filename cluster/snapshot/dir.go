package snapshot

import (
	"errors"
	"io"
	"os"
	"path/filepath"
)

// Dir is the directory that holds a node's snapshot files. Names are relative to it.
type Dir interface {
	// Open opens a file for reading. The error wraps fs.ErrNotExist if the file does not exist.
	Open(name string) (io.ReadSeekCloser, error)
	// Create creates a file, replacing any existing one.
	Create(name string) (File, error)
	// Rename renames a file. The change is durable when it returns.
	Rename(from, to string) error
	Remove(name string) error
	// Path returns a file's full name, for logs and errors.
	Path(name string) string
}

// File is written sequentially. Data that was not synced may be lost in a crash.
type File interface {
	io.WriteCloser
	Sync() error
}

// OSDir is the path of a directory in the file system. It implements Dir.
type OSDir string

// Open implements Dir.
func (d OSDir) Open(name string) (io.ReadSeekCloser, error) {
	f, err := os.Open(d.Path(name))
	if err != nil {
		return nil, err // avoids a nil *os.File in a non-nil interface
	}
	return f, nil
}

// Create implements Dir.
func (d OSDir) Create(name string) (File, error) {
	f, err := os.OpenFile(d.Path(name), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return nil, err
	}
	return f, nil
}

// Rename implements Dir.
func (d OSDir) Rename(from, to string) error {
	if err := os.Rename(d.Path(from), d.Path(to)); err != nil {
		return err
	}
	f, err := os.Open(string(d))
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// Remove implements Dir.
func (d OSDir) Remove(name string) error { return os.Remove(d.Path(name)) }

// Path implements Dir.
func (d OSDir) Path(name string) string { return filepath.Join(string(d), name) }
