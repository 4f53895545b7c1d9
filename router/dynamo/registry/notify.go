package registry

import (
	"encoding/binary"
	"errors"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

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
