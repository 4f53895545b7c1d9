package netlab

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// diskSize is above the level at which a node reports low space. A tmpfs uses memory only for its files.
const diskSize = 1 << 30

// Disk is the mount point of a tmpfs whose free space can be taken away.
type Disk string

// NewDisk mounts an empty disk under the private /run, over any earlier one of that name.
func (*Network) NewDisk(name string) (Disk, error) {
	dir := filepath.Join("/run/disks", name)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	_ = unix.Unmount(dir, unix.MNT_DETACH) // fails if there is no earlier one
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprint("size=", diskSize)); err != nil {
		return "", fmt.Errorf("mount %s: %w", dir, err)
	}
	return Disk(dir), nil
}

// Fill shrinks the disk to its contents, and checks that a write fails with ENOSPC.
func (d Disk) Fill() error {
	var err error
	for range 20 { // the node may write or delete a file between the steps
		var st unix.Statfs_t
		if err = unix.Statfs(string(d), &st); err != nil {
			return err
		}
		if err = d.resize(int64(st.Blocks-st.Bfree) * st.Bsize); err != nil {
			continue
		}
		probe := filepath.Join(string(d), "probe")
		err = os.WriteFile(probe, []byte{1}, 0o600)
		_ = os.Remove(probe)
		if errors.Is(err, unix.ENOSPC) {
			return nil
		}
	}
	return errors.Join(fmt.Errorf("%s did not become full", d), err)
}

// Free restores the disk's size.
func (d Disk) Free() error { return d.resize(diskSize) }

func (d Disk) resize(bytes int64) error {
	return unix.Mount("", string(d), "", unix.MS_REMOUNT, fmt.Sprint("size=", bytes))
}
