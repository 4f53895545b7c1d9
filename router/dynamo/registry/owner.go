package registry

import (
	"fmt"
	"io/fs"
	"os"
	"syscall"
)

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
