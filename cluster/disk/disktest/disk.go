package disktest

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/disk"
)

// ErrKilled is returned by operations of a process that has been killed or has closed its directory.
var ErrKilled = errors.New("process killed")

// keptSnapshots matches the constant in package disk.
const keptSnapshots = 2

// Disk is the simulated storage that outlives a process. Its methods are safe for concurrent use.
type Disk struct {
	// mu guards the fields in it. It is never held during a delay.
	mu struct {
		sync.Mutex
		content
		synced    *content      // on a lying disk, the state that Kill restores; nil = same as content
		dir       *Dir          // the running process's handle; nil = none
		rng       *rand.Rand    // decides whether an interrupted write survives
		syncDelay time.Duration // see SetSyncDelay
		fileDelay time.Duration // see SetFileDelay
		hung      chan struct{} // see SetHung; closed when the hang ends, and nil without one
		full      bool          // see SetFull
		low       bool          // see SetLow
		lying     bool          // see SetLying
		stats     Stats
	}
}

// content is the data stored on a Disk.
type content struct {
	id                    disk.Identity
	peers                 []string
	logs                  map[uint64]raft.Log // Raft log entries by index
	firstIndex, lastIndex uint64              // bounds of logs; 0 = empty
	kv                    map[string][]byte   // values of the stable store
	num                   map[string]uint64   // numbers of the stable store
	snaps                 []snap              // Raft snapshots, newest first
	files                 map[string][]byte   // as of their last Sync; the byte slices are immutable
}

type snap struct {
	meta raft.SnapshotMeta
	data []byte
}

func (c *content) clone() *content {
	d := *c
	d.logs, d.kv, d.num = maps.Clone(c.logs), maps.Clone(c.kv), maps.Clone(c.num)
	d.snaps, d.peers, d.files = slices.Clone(c.snaps), slices.Clone(c.peers), maps.Clone(c.files)
	return &d
}

// Stats counts the events of a Disk.
type Stats struct {
	Opened, Killed int
	Writes         int
	Lost, Kept     int // writes in progress at a Kill, by outcome
}

// New returns an empty disk. The seed determines the outcome of writes that a Kill interrupts.
func New(serverID string, seed uint64) *Disk {
	d := &Disk{}
	d.mu.content = content{
		id: disk.Identity{ServerID: serverID}, logs: map[uint64]raft.Log{}, kv: map[string][]byte{}, num: map[string]uint64{}, files: map[string][]byte{},
	}
	d.mu.rng = rand.New(rand.NewPCG(seed, 1))
	return d
}

// Open opens the disk for a new process. It fails with disk.ErrInUse while another process has it open.
func (d *Disk) Open() (*Dir, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.dir != nil {
		return nil, fmt.Errorf("memory disk %s: %w", d.mu.id.ServerID, disk.ErrInUse)
	}
	f := &Dir{disk: d, dead: make(chan struct{}), writeLock: make(chan struct{}, 1)}
	d.mu.dir = f
	d.mu.stats.Opened++
	return f, nil
}

// Kill simulates a machine crash of the process that has the disk open.
func (d *Disk) Kill() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.dir == nil {
		return
	}
	close(d.mu.dir.dead)
	d.mu.dir = nil
	d.mu.stats.Killed++
	if d.mu.synced != nil {
		d.mu.content, d.mu.synced = *d.mu.synced, nil
	}
}

// SetSyncDelay sets the duration of every write.
func (d *Disk) SetSyncDelay(delay time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.syncDelay = delay
}

// SetHung keeps writes from returning, or lets them continue.
func (d *Disk) SetHung(hung bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case hung && d.mu.hung == nil:
		d.mu.hung = make(chan struct{})
	case !hung && d.mu.hung != nil:
		close(d.mu.hung)
		d.mu.hung = nil
	}
}

// SetFileDelay adds a delay to each Sync of a file in Files, to simulate a large index snapshot. It does not
// block writes of entries and terms.
func (d *Disk) SetFileDelay(delay time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.fileDelay = delay
}

// SetFull makes writes of entries, snapshots, files and peers fail with disk.ErrNoSpace. Terms and votes still
// succeed, as they do with the ballast of a real directory. A full disk also reports LowSpace.
func (d *Disk) SetFull(full bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.full = full
}

// SetLow sets whether LowSpace reports true while the disk is not full.
func (d *Disk) SetLow(low bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.low = low
}

// SetLying makes the disk acknowledge writes before they are durable: Kill then reverts all later writes that
// were not followed by Sync.
func (d *Disk) SetLying(lying bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.lying = lying
	if !lying {
		d.mu.synced = nil
	}
}

// Sync makes all writes so far durable on a lying disk.
func (d *Disk) Sync() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.synced = nil
}

// Stats returns the current counters.
func (d *Disk) Stats() Stats {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.stats
}

// errFull is the error of a full disk. It wraps disk.ErrNoSpace and ENOSPC.
type errFull struct{}

func (errFull) Error() string   { return "memory disk full" }
func (errFull) Unwrap() []error { return []error{disk.ErrNoSpace, syscall.ENOSPC} }
