package registry

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"
)

// Key locates a record.
type Key struct {
	Resource     string // the Kubernetes resource that holds it; otherwise ""
	Bucket, Name string
}

// Backend is one kind of discovery.
type Backend interface {
	// Follow lists all records into t, and then applies changes until ctx ends or it fails.
	Follow(ctx context.Context, t *Table) error
	// Announce makes endpoints the only records that this process has announced. It restores those that were removed.
	// If it is called at least every second, it keeps them from expiring, and also the held ones, which have moved here.
	Announce(ctx context.Context, t *Table, endpoints []*Record, held []Key) error
	// Replace changes any process's record from old to next, where nil means none. It does nothing if the record has
	// changed meanwhile. Unless records move, it can only remove one, or change its Note.Chosen.
	Replace(ctx context.Context, key Key, old, next *Record) error
	// Moves reports whether a record can pass from one process to another.
	Moves() bool
	Close()
}

// Snapshot is the content of a Table. It is immutable.
type Snapshot struct {
	Records map[Key]*Record
	Version uint64 // changes with Records
	// Listed is when the latest complete list began. A watch may lag unnoticed, but every earlier change is included.
	Listed time.Time
	Err    error // why Records may be outdated; nil = it is being followed
}

// Table holds the records that matter to an indexer.
type Table struct {
	mu     sync.Mutex // guards the fields below
	now    Snapshot
	shared bool               // now.Records belongs to a Snapshot, and must be cloned before a change
	relist context.CancelFunc // ends the running Follow
}

// NewTable returns a table that has not been listed yet.
func NewTable() *Table {
	return &Table{now: Snapshot{Err: errors.New("no response yet")}, relist: func() {}}
}

const (
	relistEvery = 10 * time.Minute
	listTimeout = 30 * time.Second
	retryEvery  = time.Second
)

// Follow keeps the table current until ctx ends. It keeps the records while the back end fails.
func (t *Table) Follow(ctx context.Context, b Backend) {
	for ctx.Err() == nil {
		following, cancel := context.WithTimeout(ctx, relistEvery)
		t.mu.Lock()
		t.relist = cancel
		t.mu.Unlock()
		pause := time.After(retryEvery)
		if err := b.Follow(following, t); err != nil && following.Err() == nil {
			t.mu.Lock()
			t.now.Err = err
			t.mu.Unlock()
		}
		cancel()
		select {
		case <-pause:
		case <-ctx.Done():
		}
	}
}

// Relist asks for a new complete list.
func (t *Table) Relist() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.relist()
}

// Snapshot returns the current content.
func (t *Table) Snapshot() Snapshot {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.shared = true
	return t.now
}

func (t *Table) has(key Key) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.now.Records[key] != nil
}

// replace installs a complete list that began at the given time. The caller must not change it afterwards.
func (t *Table) replace(records map[Key]*Record, began time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !maps.Equal(records, t.now.Records) {
		t.now.Records, t.shared = records, true
		t.now.Version++
	}
	t.now.Listed, t.now.Err = began, nil
}

// set changes one record; nil deletes it.
func (t *Table) set(key Key, r *Record) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.shared {
		records := make(map[Key]*Record, len(t.now.Records)+1)
		maps.Copy(records, t.now.Records)
		t.now.Records, t.shared = records, false
	}
	if r == nil {
		delete(t.now.Records, key)
	} else {
		t.now.Records[key] = r
	}
	t.now.Version++
}
