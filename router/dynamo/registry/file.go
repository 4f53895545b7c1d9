package registry

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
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

// directory is what is known of a bucket.
type directory struct {
	bucket, path string
	info         fs.FileInfo // at the latest scan; nil = it was missing
	watch        int32       // of the notifier; 0 = changes show only in the modification time
	recheck      time.Time   // when to scan although it seems unchanged; zero = never
	files        map[Key]file
}

type file struct {
	info   fs.FileInfo
	record *Record
}

// Follow reads only the files that the kernel names. It polls a directory that is missing or cannot be watched.
func (f *files) Follow(ctx context.Context, t *Table) error { return f.follow(ctx, t, newNotifier()) }

func (f *files) follow(ctx context.Context, t *Table, n notifier) error {
	began := time.Now()
	defer n.close()
	defer context.AfterFunc(ctx, n.close)()
	var dirs []*directory
	for bucket := range buckets {
		dirs = append(dirs, &directory{bucket: bucket, path: filepath.Join(f.root, "v1", bucket), recheck: began})
	}
	var events notifications
	for first := true; ctx.Err() == nil; first = false {
		records, limit := map[Key]*Record{}, settleTime
		for _, d := range dirs {
			if err := d.refresh(n, events, records); err != nil {
				return err
			}
			if d.watch == 0 && d.bucket != storedBucket { // that one is missing until the first switch
				limit = pollEvery
			}
		}
		if first {
			t.replace(records, began)
		} else {
			t.update(records)
		}
		events = n.wait(limit)
	}
	return nil
}

// refresh adds the records that may have changed.
func (d *directory) refresh(n notifier, events notifications, records map[Key]*Record) error {
	info, err := os.Stat(d.path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	replaced := (info != nil || d.info != nil) && !os.SameFile(info, d.info)
	switch {
	case replaced, events.lost:
		d.watch, d.recheck = n.watch(d.path), time.Now().Add(settleTime)
	case d.watch == 0 && info != nil && !info.ModTime().Equal(d.info.ModTime()):
		d.recheck = time.Now().Add(settleTime)
	case !d.recheck.IsZero() && !time.Now().Before(d.recheck):
		d.recheck = time.Time{}
	default:
		return d.readNamed(events.names[d.watch], records)
	}
	d.info = info
	return d.scan(records)
}

func (d *directory) readNamed(names []string, records map[Key]*Record) error {
	for _, name := range names {
		r, err := d.read(name, nil, records)
		if err != nil {
			return err
		}
		if r != nil && r.Type == Unreadable && d.recheck.IsZero() { // it may be half written
			d.recheck = time.Now().Add(settleTime)
		}
	}
	return nil
}

func (d *directory) scan(records map[Key]*Record) error {
	entries, err := os.ReadDir(d.path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	last := d.files
	d.files = make(map[Key]file, len(last))
	for key := range last {
		records[key] = nil
	}
	for _, entry := range entries {
		if _, err := d.read(entry.Name(), last, records); err != nil {
			return err
		}
	}
	return nil
}

// read updates d.files and records for one file name. It takes an unchanged file from last.
func (d *directory) read(escaped string, last map[Key]file, records map[Key]*Record) (*Record, error) {
	name, err := url.PathUnescape(escaped)
	if err != nil || strings.HasPrefix(name, ".") || !matters(d.bucket, name) {
		return nil, nil
	}
	key := Key{Bucket: d.bucket, Name: name}
	switch file, err := readRecord(filepath.Join(d.path, escaped), last[key]); {
	case err == nil:
		d.files[key] = file
	case errors.Is(err, fs.ErrNotExist):
		delete(d.files, key)
	default:
		return nil, err
	}
	records[key] = d.files[key].record
	return records[key], nil
}

// readRecord returns last if the path still names that file. Dynamo replaces files and never rewrites them.
// An endpoint is always read, because after two quick moves its file may have the same inode and size again.
func readRecord(path string, last file) (file, error) {
	info, err := os.Lstat(path)
	if err != nil {
		return file{}, err
	}
	if !info.Mode().IsRegular() {
		return file{}, fs.ErrNotExist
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
	record := parse(data)
	record.owner = cmp.Or(record.Note.Owner, ownerOfFile(info))
	return file{info, record}, err
}

func (f *files) Announce(_ context.Context, _ *Table, endpoints []*Record, held []Key) (err error) {
	wanted, now := map[string]Record{}, time.Now()
	for _, r := range endpoints {
		path := f.path(KeyOf(r))
		wanted[path] = *r
		if f.announced[path] == *r && os.Chtimes(path, now, now) == nil {
			continue
		}
		if failure := write(path, r); failure != nil {
			err, wanted[path] = errors.Join(err, failure), Record{}
		}
	}
	for _, key := range held {
		err = errors.Join(err, renew(f.path(key), now))
	}
	for path := range f.announced {
		if _, ok := wanted[path]; !ok {
			err = errors.Join(err, remove(path))
		}
	}
	f.announced = wanted
	return err
}

// renew keeps a file from expiring. Only its owner may, so a file that another user has handed over is written anew.
func renew(path string, now time.Time) error {
	if err := os.Chtimes(path, now, now); !errors.Is(err, fs.ErrPermission) {
		return nil // the table will show if it is gone
	}
	found, err := readRecord(path, file{})
	if err != nil || found.record.Note.Holder == 0 {
		return nil // it has moved on
	}
	return write(path, found.record)
}

// write makes a file appear whole. Dynamo ignores names that begin with .tmp_.
func write(path string, r *Record) error {
	temporary := filepath.Join(filepath.Dir(path), ".tmp_"+rand.Text())
	if err := os.MkdirAll(filepath.Dir(path), 0o777); err != nil {
		return err
	}
	defer os.Remove(temporary)
	if err := os.WriteFile(temporary, r.encode(), 0o666); err != nil {
		return err
	}
	// Only the record by which the frontends reach Dynamo's indexer must belong to it.
	if err := r.owner.give(temporary); err != nil && r.Type == Endpoint && r.Note.Holder == 0 {
		return fmt.Errorf("cannot give the record to %v, who runs Dynamo's indexer; run kvcluster as that user or as root, or restart that indexer: %w", r.owner, err)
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
		return ErrChanged
	case next == nil:
		return remove(f.path(key))
	}
	return write(f.path(key), next)
}

// localFileSystems are those that only this kernel changes. On others, inotify may miss changes.
var localFileSystems = []uint32{unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.TMPFS_MAGIC, unix.OVERLAYFS_SUPER_MAGIC}

// notifier reports the files that appear in directories or leave them. It uses inotify directly, because fsnotify would
// also wake for each touch by which Dynamo keeps a file alive. The zero value watches nothing.
type notifier struct {
	events *os.File
	buffer []byte
}

// notifications are the changes since the last wait.
type notifications struct {
	names map[int32][]string // by watch
	lost  bool               // the queue overflowed, or a directory was moved or removed
}

func newNotifier() notifier {
	fd, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
	if err != nil {
		return notifier{}
	}
	return notifier{os.NewFile(uintptr(fd), "inotify"), make([]byte, 64<<10)}
}

// close may be called concurrently, and ends a wait.
func (n notifier) close() { n.events.Close() }

// watch returns the ID of a directory's watch, or 0 if it must be polled.
func (n notifier) watch(dir string) (id int32) {
	var system unix.Statfs_t
	raw, err := n.events.SyscallConn()
	if err != nil || unix.Statfs(dir, &system) != nil || !slices.Contains(localFileSystems, uint32(system.Type)) {
		return 0
	}
	_ = raw.Control(func(fd uintptr) { // fails once closed
		if wd, err := unix.InotifyAddWatch(int(fd), dir, unix.IN_CREATE|unix.IN_DELETE|unix.IN_MOVE|unix.IN_MOVE_SELF); err == nil {
			id = int32(wd)
		}
	})
	return id
}

// wait returns after a change, or after limit.
func (n notifier) wait(limit time.Duration) notifications {
	_ = n.events.SetReadDeadline(time.Now().Add(limit)) // then Read fails too
	size, err := n.events.Read(n.buffer)
	if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		time.Sleep(pollEvery)
	}
	return parseNotifications(n.buffer[:size])
}

// parseNotifications reads a sequence of unix.InotifyEvent. One without a name concerns a directory or the queue.
func parseNotifications(b []byte) notifications {
	out := notifications{names: map[int32][]string{}}
	for len(b) >= unix.SizeofInotifyEvent {
		watch, rest := int32(binary.NativeEndian.Uint32(b)), b[unix.SizeofInotifyEvent:]
		size := min(binary.NativeEndian.Uint32(b[12:]), uint32(len(rest)))
		out.names[watch] = append(out.names[watch], unix.ByteSliceToString(rest[:size]))
		out.lost, b = out.lost || size == 0, rest[size:]
	}
	return out
}

// Owner is the user of the process that a file leads to. That process can renew the file only if it owns it.
// The zero value means that there is no file, or that its user is unknown.
type Owner uint64

// OwnerOf returns the Owner with a user ID.
func OwnerOf(uid int) Owner { return Owner(uid) + 1 }

func ownerOfFile(info fs.FileInfo) Owner {
	if stat, ok := info.Sys().(*syscall.Stat_t); ok {
		return Owner(stat.Uid) + 1
	}
	return 0
}

func (o Owner) uid() int { return int(o - 1) }

func (o Owner) String() string { return fmt.Sprint("user ", o.uid()) }

// MayWriteFor reports whether this user can create a file that belongs to another.
func (o Owner) MayWriteFor(other Owner) bool {
	return o == 0 || other == 0 || o == other || o == OwnerOf(0)
}

func (o Owner) give(path string) error {
	if o == 0 || o == OwnerOf(os.Geteuid()) {
		return nil
	}
	return os.Lchown(path, o.uid(), -1)
}
