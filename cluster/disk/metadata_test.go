package disk

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
)

// The log of usedDir cannot replace its newest snapshot, so any damage to that must stop the node.
func TestDamagedSnapshotMetadata(t *testing.T) {
	for _, c := range []struct {
		old, new   string
		withoutSum bool // also detected in a snapshot of release 0.4
	}{
		{`"Index":200`, `"Index":210`, true},
		{`"Index":200`, `"Index":190`, true},
		{`"Term":2`, `"Term":1`, true},
		{`"Size":15`, `"Size":14`, true},
		{`"Version":1`, `"Version":0`, true},
		{`"ConfigurationIndex":1`, `"ConfigurationIndex":201`, true},
		{`"ConfigurationIndex":1`, `"ConfigurationIndex":3`, false},
		{`"Servers":null`, `"Servers":[{"ID":"x","Address":"y"}]`, false},
	} {
		t.Run(c.new, func(t *testing.T) {
			cfg := usedDir(t)
			dir := newestSnapshot(t, cfg)
			if c.withoutSum {
				if err := os.RemoveAll(filepath.Join(dir, "meta.sum")); err != nil || openUsed(t, cfg) != nil {
					t.Fatalf("an intact snapshot without a checksum: %v, %v", err, openUsed(t, cfg))
				}
			}
			editMetadata(t, dir, c.old, c.new)
			wantOperatorError(t, openUsed(t, cfg), ErrCorrupt, dir, "Move the directory")
		})
	}
}

func newestSnapshot(t *testing.T, cfg Config) string {
	t.Helper()
	all, err := filepath.Glob(filepath.Join(cfg.Dir, snapshotsDir, "2-*"))
	if err != nil || len(all) == 0 {
		t.Fatalf("snapshots %v, %v", all, err)
	}
	return all[len(all)-1]
}

func editMetadata(t *testing.T, dir, old, new string) {
	t.Helper()
	change(t, filepath.Join(dir, "meta.json"), func(raw []byte) []byte { return bytes.Replace(raw, []byte(old), []byte(new), 1) })
}

// Raft keeps the snapshots with the highest indexes, so a wrong index must not displace an intact snapshot.
func TestDamagedMetadataIsSetAside(t *testing.T) {
	cfg := usedDir(t)
	f := mustOpen(t, cfg)
	id := snapshot(t, mustStores(t, f), 250)
	editMetadata(t, newestSnapshot(t, cfg), `"Index":250`, `"Index":950`)
	if _, _, err := mustStores(t, f).Snapshots.Open(id); err == nil {
		t.Error("a running leader would send the snapshot")
	}
	mustClose(t, f)
	s := mustStores(t, mustOpen(t, cfg))
	snapshot(t, s, 300)
	if list, err := s.Snapshots.List(); err != nil || len(list) != 2 || list[0].Index != 300 || list[1].Index != 200 {
		t.Errorf("Raft is offered %v, %v", list, err)
	}
}

// The fixture pins format 1 of the checksum file.
func TestStoredMetadataChecksum(t *testing.T) {
	f := &Dir{cfg: Config{Dir: "testdata/meta-sum-1"}}
	var m raft.SnapshotMeta
	raw, err := os.ReadFile(f.snapshotPath("2-200-1", metaFile))
	if err := errors.Join(err, json.Unmarshal(raw, &m), f.checkMeta("2-200-1", &m)); err != nil {
		t.Fatal(err)
	}
	m.Configuration.Servers[1].Suffrage = raft.Voter
	if f.checkMeta(m.ID, &m) == nil {
		t.Error("a non-voter became a voter")
	}
}
