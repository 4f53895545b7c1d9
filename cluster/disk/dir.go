package disk

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	lockFile     = "lock"
	identityFile = "identity.json"
	logFile      = "raft.db"
	snapshotsDir = "snapshots"
	ballastFile  = "ballast"
	peersFile    = "peers.json"
	probeFile    = "probe.tmp"
)

// Dir is a data directory that this process has locked. Its methods are safe for concurrent use.
type Dir struct {
	cfg  Config       // immutable, with defaults applied and an absolute Dir
	log  *slog.Logger // immutable
	lock *os.File     // holds the flock; set by open and closed by Close

	// peers serializes writes of peers.json. They do not hold mu, because the status needs it while the disk hangs.
	// The lock order is peers, then mu.
	peers struct {
		sync.Mutex
		saved string // the content that this process last wrote
	}
	// mu guards the fields in it, and serializes writes of identity.json.
	mu struct {
		sync.Mutex
		id      Identity // as stored in identity.json
		stores  *stores  // nil before Stores and after Close
		closed  bool     // Close has been called
		damaged []string // IDs of the damaged Raft snapshots that Stores skipped
	}
	format atomic.Int64 // the format in identity.json; after Open it changes only under mu
	space  space        // synchronizes itself
	name   atomic.Value // mu.id.Name as a string, for error texts that are built with or without mu
}

// Open opens a data directory with the default Config.
func Open(dir string, logger *slog.Logger) (*Dir, error) {
	return OpenConfig(Config{Dir: dir, Logger: logger})
}

// OpenConfig creates the directory if necessary, locks it, and reads or creates its identity. Errors wrap
// ErrInUse, ErrReadOnly, ErrNoSpace, ErrCorrupt, ErrFormat or ErrPath where one applies. The caller must call
// Close.
func OpenConfig(cfg Config) (*Dir, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg.applyDefaults()
	dir, err := filepath.Abs(cfg.Dir)
	if err != nil {
		return nil, fmt.Errorf("data directory %s: %w", cfg.Dir, err)
	}
	cfg.Dir = dir
	f := &Dir{cfg: cfg, log: cfg.Logger.With("component", "disk", "dir", dir)}
	if err := f.open(); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

func (f *Dir) open() error {
	// Taking the lock writes to the directory, so a newer format is refused first.
	// readIdentity repeats the check under the lock and reports read errors.
	if raw, err := os.ReadFile(f.path(identityFile)); err == nil {
		if err := f.refuseNewer(raw); err != nil {
			return err
		}
	}
	if err := os.MkdirAll(f.cfg.Dir, 0o700); err != nil {
		return f.explain(err, "be made")
	}
	if err := f.takeLock(); err != nil {
		return err
	}
	// Detect an unwritable directory at startup, before Raft panics on writing its first term.
	if err := f.probe(); err != nil {
		return err
	}
	if err := f.readIdentity(); err != nil {
		return err
	}
	f.checkSpace()
	f.ensureBallast()
	return nil
}

// takeLock locks the directory until Close or the end of the process.
func (f *Dir) takeLock() error {
	lock, err := os.OpenFile(f.path(lockFile), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return f.explain(err, "be locked")
	}
	f.lock = lock
	err = unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return newOperatorError(ErrInUse, err, "The data directory %s is in use by another process%s. Stop that process, or choose another --data.",
			f.cfg.Dir, lockHolder(lock))
	}
	if err != nil {
		return f.explain(err, "be locked")
	}
	// The PID is only for error messages, so a failure to write it, as on a full disk, is ignored.
	if err := lock.Truncate(0); err == nil {
		_, _ = lock.WriteAt([]byte(strconv.Itoa(os.Getpid())+"\n"), 0)
	}
	return nil
}

// lockHolder returns " (pid N)" for the process named in the lock file, or "" if there is none.
func lockHolder(lock *os.File) string {
	raw, _ := io.ReadAll(io.LimitReader(lock, 32))
	if pid, err := strconv.Atoi(strings.TrimSpace(string(raw))); err == nil {
		return fmt.Sprintf(" (pid %d)", pid)
	}
	return ""
}

// probe checks that the directory is writable by writing, syncing and removing a small file.
func (f *Dir) probe() error {
	p, err := os.OpenFile(f.path(probeFile), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return f.explain(err, "be written")
	}
	_, err = p.Write(make([]byte, 4096))
	err = errors.Join(err, p.Sync(), p.Close())
	if rm := os.Remove(f.path(probeFile)); err == nil {
		err = rm
	}
	if err != nil {
		return f.explain(err, "be written")
	}
	return nil
}

// explain converts an operating system error into an operator error. what completes "the directory cannot".
func (f *Dir) explain(err error, what string) error {
	switch {
	case noSpace(err):
		return newOperatorError(ErrNoSpace, err, "No space is left on the disk of the data directory %s. Free disk space and restart the node.", f.cfg.Dir)
	case errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS):
		return newOperatorError(ErrReadOnly, err, "The data directory %s cannot %s (%v). Grant this user write permission, or choose another --data.",
			f.cfg.Dir, what, reason(err))
	case errors.Is(err, syscall.ENOTDIR) || errors.Is(err, syscall.EEXIST):
		return newOperatorError(ErrPath, err, "%s or one of its parents is not a directory. Choose another --data.", f.cfg.Dir)
	}
	return fmt.Errorf("data directory %s cannot %s: %w", f.cfg.Dir, what, err)
}

// damaged returns an ErrCorrupt error for a file. The format string how describes the damage.
func (f *Dir) damaged(file string, cause error, how string, args ...any) error {
	return newOperatorError(ErrCorrupt, cause, "%s %s. Move the directory %s away and rejoin with an empty directory; under another name, also run kvcluster remove %s on another node.",
		f.path(file), fmt.Sprintf(how, args...), f.cfg.Dir, f.nameOr("NAME"))
}

// nameOr returns the node's name, or other if it has none yet.
func (f *Dir) nameOr(other string) string {
	if name, _ := f.name.Load().(string); name != "" {
		return name
	}
	return other
}

func noSpace(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// reason strips the path from an fs.PathError, for messages that already name it.
func reason(err error) error {
	var p *fs.PathError
	if errors.As(err, &p) {
		return p.Err
	}
	return err
}

func (f *Dir) path(name string) string { return filepath.Join(f.cfg.Dir, name) }

// Dir returns the absolute path of the directory.
func (f *Dir) Dir() string { return f.cfg.Dir }

// Close closes the stores and unlocks the directory. Raft must have stopped using the stores.
func (f *Dir) Close() error {
	f.peers.Lock()
	defer f.peers.Unlock()
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mu.closed {
		return nil
	}
	f.mu.closed = true
	var err error
	if f.mu.stores != nil {
		err = f.mu.stores.close()
		f.mu.stores = nil
	}
	if f.lock != nil {
		err = errors.Join(err, f.lock.Close())
	}
	if err != nil {
		return fmt.Errorf("close data directory %s: %w", f.cfg.Dir, err)
	}
	return nil
}
