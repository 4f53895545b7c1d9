package disk

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/raftlog"
)

func TestMigrationWaitsForTheFirstEntryOrSnapshot(t *testing.T) {
	for name, write := range map[string]func(raftlog.Stores) error{
		"entry": func(s raftlog.Stores) error { return s.Log.StoreLog(&raft.Log{Index: 1, Term: 1}) },
		"snapshot": func(s raftlog.Stores) error {
			sink, err := s.Snapshots.Create(raft.SnapshotVersionMax, 1, 1, raft.Configuration{}, 1, nil)
			if err != nil {
				return err
			}
			return sink.Cancel()
		},
	} {
		cfg := smallConfig(t.TempDir())
		f := mustOpen(t, cfg)
		expect := func(err error, format string) {
			t.Helper()
			raw, unread := os.ReadFile(f.path(identityFile))
			if err = errors.Join(err, unread); err != nil || !strings.Contains(string(raw), `"format": `+format) {
				t.Fatalf("%s: want format %s: %v\n%s", name, format, err, raw)
			}
		}
		expect(f.writeIdentity(f.Identity(), 1), "1")
		mustClose(t, f)

		// A node that its cluster refuses performs only the steps up to storing a term.
		f = mustOpen(t, cfg)
		stores := mustStores(t, f)
		expect(errors.Join(f.SetName("n1"), stores.Stable.SetUint64([]byte("CurrentTerm"), 2)), "1")
		expect(write(stores), "2")
		expect(f.SetClusterID("c"), "2")
	}
}
