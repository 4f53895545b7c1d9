package node

import (
	"github.com/kvcluster/kvcluster/cluster/disk"
	"github.com/kvcluster/kvcluster/cluster/snapshot"
)

// snapshotDir stores index snapshots in the data directory, without using the disk space that Raft needs.
type snapshotDir struct {
	snapshot.OSDir
	data *disk.Dir
}

// Create implements snapshot.Dir.
func (d snapshotDir) Create(name string) (snapshot.File, error) {
	f, err := d.OSDir.Create(name)
	if err != nil {
		return nil, err
	}
	return snapshotFile{f, d.data}, nil
}

type snapshotFile struct {
	snapshot.File
	data *disk.Dir
}

func (f snapshotFile) Write(p []byte) (int, error) {
	if err := f.data.CheckSpace(len(p)); err != nil {
		return 0, err
	}
	return f.File.Write(p)
}
