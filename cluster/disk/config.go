package disk

import (
	"errors"
	"fmt"
	"log/slog"
	"time"
)

// Format is the oldest data directory format that Open accepts. It is migrated before the
// first new Raft entry or snapshot is stored.
const Format = 1

// Sentinel errors. Every error of this package that an operator can fix wraps one of them, and its text states
// the problem and the remedy in one or two sentences.
var (
	// ErrInUse means that another process has locked the directory.
	ErrInUse = errors.New("data directory in use")
	// ErrReadOnly means that the directory is not writable.
	ErrReadOnly = errors.New("data directory is read-only")
	// ErrNoSpace means that the disk is full.
	ErrNoSpace = errors.New("no space left for the data directory")
	// ErrCorrupt means that a file in the directory is damaged or missing.
	ErrCorrupt = errors.New("data directory damaged")
	// ErrFormat means that a newer version of the program wrote the directory.
	ErrFormat = errors.New("data directory of another version")
	// ErrOtherNode means that the directory belongs to another node or cluster.
	ErrOtherNode = errors.New("data directory of another node")
	// ErrPath means that the path is not a directory and cannot be created as one.
	ErrPath = errors.New("no data directory")
	// ErrClosed means that Close has been called.
	ErrClosed = errors.New("data directory closed")
)

// operatorError is an error whose text is written for an operator and needs no further context.
type operatorError struct {
	kind  error // one of the sentinel errors
	text  string
	cause error // may be nil
}

func (f *operatorError) Error() string { return f.text }

func (f *operatorError) Unwrap() []error {
	if f.cause == nil {
		return []error{f.kind}
	}
	return []error{f.kind, f.cause}
}

func newOperatorError(kind, cause error, format string, args ...any) error {
	return &operatorError{kind: kind, text: fmt.Sprintf(format, args...), cause: cause}
}

// Config configures a data directory. Zero selects the default, and a negative size disables that feature.
type Config struct {
	Dir    string
	Logger *slog.Logger

	// LowSpace becomes true below LowBelow free bytes, and false again at LowAbove. The defaults are
	// 256 MiB and 1.25 times LowBelow. The log is compacted after a few thousand small entries, so this
	// gives minutes to hours of warning.
	LowBelow, LowAbove int64
	// Reserve is the number of free bytes below which log entries and snapshots are refused. The default
	// of 32 MiB is two of the 16 MiB steps in which bbolt grows its file.
	Reserve int64
	// Ballast is the size in bytes of a file that is shrunk on a full disk, so that a term or vote can be
	// written. The default is 16 MiB; such a write takes a few system pages.
	Ballast int64
	// Check is the interval at which Run polls the free space. The default is 2 s.
	Check time.Duration
	// CachedEntries is the number of log entries cached for replication to followers. The default is 512.
	CachedEntries int

	// free returns the number of bytes available on the directory's disk. Tests replace it.
	free func(dir string) (int64, error)
}

const mib = 1 << 20

func (c *Config) applyDefaults() {
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	size := func(n *int64, def int64) {
		switch {
		case *n == 0:
			*n = def
		case *n < 0:
			*n = 0
		}
	}
	size(&c.LowBelow, 256*mib)
	size(&c.LowAbove, c.LowBelow+c.LowBelow/4)
	size(&c.Reserve, 32*mib)
	size(&c.Ballast, 16*mib)
	if c.Check == 0 {
		c.Check = 2 * time.Second
	}
	if c.CachedEntries == 0 {
		c.CachedEntries = 512
	}
	if c.free == nil {
		c.free = freeSpace
	}
}

// Validate returns an error that lists every invalid field. Zero values other than Dir are valid.
func (c Config) Validate() error {
	var errs []error
	if c.Dir == "" {
		errs = append(errs, errors.New("disk: no data directory given"))
	}
	if c.LowAbove > 0 && c.LowAbove < c.LowBelow {
		errs = append(errs, fmt.Errorf("disk: low space ends at %d bytes, below %d where it begins", c.LowAbove, c.LowBelow))
	}
	if c.Check < 0 || c.CachedEntries < 0 {
		errs = append(errs, fmt.Errorf("disk: negative: check %v, cached entries %d", c.Check, c.CachedEntries))
	}
	return errors.Join(errs...)
}
