package registry

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"time"
)

// Key locates a record.
type Key struct {
	Resource     string // the Kubernetes resource that holds it; otherwise ""
	Bucket, Name string
}

// ErrChanged means that another process has changed a record first. The table will show how.
var ErrChanged = errors.New("the record has changed meanwhile")

// Backend is one kind of discovery.
type Backend interface {
	// Follow lists all records into t, and then applies changes until ctx ends or it fails.
	Follow(ctx context.Context, t *Table) error
	// Announce makes endpoints the only records that this process has announced. It restores those that were removed.
	// If it is called at least every second, it keeps them from expiring, and also the held ones, which have moved.
	Announce(ctx context.Context, t *Table, endpoints []*Record, held []Key) error
	// Replace changes any process's record from old to next, where nil means none. It returns ErrChanged if the record
	// is no longer old. Unless records move, it makes no such check, and an Endpoint can only be removed,
	// or restored from its Fallback.
	Replace(ctx context.Context, key Key, old, next *Record) error
	// Moves reports whether a record can pass from one process to another.
	Moves() bool
	Close()
}

// Snapshot is the state of a Table.
type Snapshot struct {
	Version uint64 // changes with the records
	// Listed is when the latest complete list began. A watch may lag unnoticed, but every earlier change is included.
	Listed time.Time
	Err    error // why the records may be outdated; nil = they are being followed
}

// Change is the difference in one record; nil = none.
type Change struct{ Old, New *Record }

// Table holds the records that matter to an indexer. One consumer takes their changes.
type Table struct {
	changed chan struct{}

	mu      sync.Mutex // guards the fields below
	now     Snapshot
	records map[Key]*Record
	hosts   map[netip.Addr]int // the number of records that name each address
	changes map[Key]Change     // since the last Take
	relist  context.CancelFunc // ends the running Follow
}

// NewTable returns a table that has not been listed yet.
func NewTable() *Table {
	return &Table{
		changed: make(chan struct{}, 1), now: Snapshot{Err: errors.New("no response yet")},
		records: map[Key]*Record{}, hosts: map[netip.Addr]int{}, changes: map[Key]Change{}, relist: func() {},
	}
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

// Snapshot returns the current state.
func (t *Table) Snapshot() Snapshot {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.now
}

// Changed receives a value once there is something to take.
func (t *Table) Changed() <-chan struct{} { return t.changed }

// Take returns the current state, and the changes that have led to it since the last call.
func (t *Table) Take() (Snapshot, map[Key]Change) {
	t.mu.Lock()
	defer t.mu.Unlock()
	changes := t.changes
	t.changes = map[Key]Change{}
	return t.now, changes
}

// Channels returns the channels on which workers publish their events and their load, in no order.
func (t *Table) Channels() (channels []*Record) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range t.records {
		if r.Type == Channel {
			channels = append(channels, r)
		}
	}
	return channels
}

// HasHost reports whether an endpoint or a channel is at an IP address.
func (t *Table) HasHost(host netip.Addr) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.hosts[host] > 0
}

func (t *Table) countHostLocked(r *Record, change int) {
	host, ok := r.host()
	if !ok {
		return
	}
	t.hosts[host] += change
	if t.hosts[host] == 0 {
		delete(t.hosts, host)
	}
}

func (t *Table) has(key Key) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.records[key] != nil
}

// replace installs a complete list that began at the given time.
func (t *Table) replace(records map[Key]*Record, began time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for key := range t.records {
		if records[key] == nil {
			t.setLocked(key, nil)
		}
	}
	for key, r := range records {
		t.setLocked(key, r)
	}
	t.now.Listed, t.now.Err = began, nil
}

// update changes some records at once; nil deletes one.
func (t *Table) update(records map[Key]*Record) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for key, r := range records {
		t.setLocked(key, r)
	}
}

func (t *Table) setLocked(key Key, r *Record) {
	old := t.records[key]
	if old == r {
		return
	}
	t.countHostLocked(old, -1)
	t.countHostLocked(r, 1)
	if earlier, ok := t.changes[key]; ok {
		old = earlier.Old
	}
	t.changes[key], t.records[key] = Change{old, r}, r
	if r == nil {
		delete(t.records, key)
	}
	t.now.Version++
	select {
	case t.changed <- struct{}{}:
	default:
	}
}
