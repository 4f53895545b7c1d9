package member

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/buffers"
	"github.com/kvcluster/kvcluster/cluster/internal/recency"
	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/replication/receive"
	"github.com/kvcluster/kvcluster/cluster/snapshot"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/transport/link"
)

// hangingDir is a directory whose files do not sync until resumed is closed.
type hangingDir struct {
	snapshot.Dir
	resumed chan struct{}
}

func (d hangingDir) Create(name string) (snapshot.File, error) {
	file, err := d.Dir.Create(name)
	return hangingFile{file, d.resumed}, err
}

type hangingFile struct {
	snapshot.File
	resumed chan struct{}
}

func (f hangingFile) Sync() error {
	<-f.resumed
	return f.File.Sync()
}

func TestShutdownDoesNotWaitForAHangingDisk(t *testing.T) {
	const every = time.Minute
	for name, uptime := range map[string]time.Duration{"final snapshot": every / 2, "periodic snapshot": 2 * every} {
		synctest.Test(t, func(t *testing.T) {
			replicas, err := receive.New(receive.Config{
				Name:       "a",
				Index:      new(reference.Index),
				Links:      new(link.Hub),
				Broken:     func(context.Context, string, indexer.Header) error { return nil },
				FlushLocal: func(context.Context, indexer.GroupID, indexer.Slot) error { return nil },
			})
			if err != nil {
				t.Fatal(err)
			}
			dir := hangingDir{snapshot.OSDir(t.TempDir()), make(chan struct{})}
			s := newSnapshotStore(snapshotStoreDeps{
				Dir:      dir,
				Every:    every,
				Peers:    peers.New(peers.Deps{View: state.New().View}),
				Owner:    replicas,
				Orders:   new(recency.Orders),
				DiskFull: func() bool { return false },
				Log:      slog.New(slog.DiscardHandler),
			})
			stop := time.Now().Add(uptime)
			ctx, cancel := context.WithDeadline(t.Context(), stop)
			defer cancel()
			_ = s.Run(ctx)
			s.SaveFinal()
			if took := time.Since(stop); took < finalSnapshotTimeout || took > finalSnapshotTimeout+time.Second {
				t.Errorf("%s: the shutdown took %v", name, took)
			}
			if _, err := s.Save(t.Context()); !errors.Is(err, ErrSaving) {
				t.Errorf("%s: a snapshot beside the abandoned one: %v", name, err)
			}
			close(dir.resumed)
			synctest.Wait()
			if _, err := s.Save(t.Context()); err != nil {
				t.Errorf("%s: after the disk has resumed: %v", name, err)
			}
		})
	}
}

func TestLoadedSlotsLeaveMemoryForTranslators(t *testing.T) {
	slots := []snapshot.Kept{{Blocks: 100}, {Blocks: 100}, {Blocks: 100}, {Blocks: 100}, {}}
	const all = 400 * buffers.Translated // the index takes as much
	for _, c := range []struct{ owners, free, omitted int }{{1, all, 0}, {1, all - 1, 1}, {1, 0, 2}, {2, all / 2, 0}, {1, -all, 4}} {
		if got := withoutTranslators(slots, c.owners, all, int64(c.free)); len(got) != c.omitted {
			t.Errorf("%+v: %d slots are omitted", c, len(got))
		}
	}
}
