package disktest

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"math"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/snapshot"
	"github.com/kvcluster/kvcluster/indexer/reference"
)

// save writes a snapshot of empty slots.
func save(f snapshot.Dir, slots int) error {
	_, err := snapshot.Save(context.Background(), f, snapshot.Header{ClusterID: "c", ServerID: "s", Partitions: 1}, func(emit func(snapshot.Slot) error) error {
		for i := range slots {
			e := wire.NewEncoder(nil, 0)
			if err := emit(snapshot.Slot{SlotIncarnation: wire.SlotIncarnation{Group: 1, Slot: 1, Incarnation: uint64(i) + 1}, Replicas: 1, Dump: e.Open(1, 1)}); err != nil {
				return err
			}
		}
		return nil
	})
	return err
}

// load loads the snapshot and returns its number of slots.
func load(t *testing.T, f snapshot.Dir) int {
	t.Helper()
	x := reference.New(reference.Config{})
	defer x.Close()
	l, err := snapshot.Load(context.Background(), f, snapshot.Header{ClusterID: "c", ServerID: "s"}, x, slog.New(slog.DiscardHandler), func() int64 { return math.MaxInt64 })
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	return len(l.Slots)
}

// The fake and a real directory behave the same for index snapshots.
func TestFiles(t *testing.T) {
	f, _ := mustOpen(t, New("s", 1))
	for name, dir := range map[string]snapshot.Dir{"memory": f.Files(), "files": snapshot.OSDir(t.TempDir())} {
		t.Run(name, func(t *testing.T) {
			if _, err := dir.Open("x"); !errors.Is(err, fs.ErrNotExist) {
				t.Error(err)
			}
			if err := errors.Join(dir.Remove("x"), dir.Rename("x", "y")); !errors.Is(err, fs.ErrNotExist) {
				t.Error(err)
			}
			if n := load(t, dir); n != 0 {
				t.Errorf("%d slots without a file", n)
			}
			if err := save(dir, 1); err != nil {
				t.Fatal(err)
			}
			if n := load(t, dir); n != 1 {
				t.Errorf("%d slots, want 1", n)
			}
			w, err := dir.Create("x")
			if err != nil {
				t.Fatal(err)
			}
			_, err = io.WriteString(w, "text")
			if err := errors.Join(err, w.Sync(), w.Close(), dir.Rename("x", "y")); err != nil {
				t.Fatal(err)
			}
			in, err := dir.Open("y")
			if err != nil {
				t.Fatal(err)
			}
			defer in.Close()
			if got, err := io.ReadAll(in); err != nil || string(got) != "text" {
				t.Errorf("%q, %v", got, err)
			}
		})
	}
}

// After a kill, a file has its last synced content and the killed process cannot write. A damaged snapshot is
// not loaded.
func TestFilesOutliveProcess(t *testing.T) {
	d := New("s", 1)
	if d.Damage(snapshot.FileName, 0, false) {
		t.Error("a file that is not there was damaged")
	}
	f, _ := mustOpen(t, d)
	if err := save(f.Files(), 1); err != nil {
		t.Fatal(err)
	}
	w, err := f.Files().Create("half")
	if err != nil {
		t.Fatal(err)
	}
	_, _ = io.WriteString(w, "lost")
	d.Kill()
	if err := errors.Join(w.Sync(), save(f.Files(), 0)); !errors.Is(err, ErrKilled) {
		t.Errorf("a dead process has written: %v", err)
	}
	f, _ = mustOpen(t, d)
	if n := load(t, f.Files()); n != 1 {
		t.Errorf("%d slots, want 1", n)
	}
	in, err := f.Files().Open("half")
	if err != nil {
		t.Fatal(err)
	}
	if got, _ := io.ReadAll(in); len(got) != 0 {
		t.Errorf("%q was never synced", got)
	}
	for i, truncate := range []bool{false, true} {
		if err := save(f.Files(), 1); err != nil {
			t.Fatal(err)
		}
		if !d.Damage(snapshot.FileName, 12345+uint64(i), truncate) {
			t.Fatal("nothing to damage")
		}
		if n := load(t, f.Files()); n != 0 || !slices.Contains(d.Names(), snapshot.BadName) {
			t.Errorf("cut %t: %d slots of a damaged file, files %v", truncate, n, d.Names())
		}
	}
}
