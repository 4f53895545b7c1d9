package runner

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/internal/netlab"
	"github.com/kvcluster/kvcluster/cluster/snapshot"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/transport"
)

func (n *node) snapshotFile() string { return filepath.Join(string(n.disk), snapshot.FileName) }

// snapshot makes nodes write an index snapshot. It retries while a periodic one is being written.
func (t *trial) snapshot(nodes ...*node) error {
	for _, n := range nodes {
		if err := poll(t.ctx, 100*time.Millisecond, func() error { return n.api.Post(t.ctx, "/snapshot", nil, nil) }); err != nil {
			return fmt.Errorf("snapshot at %s: %w", n.name, err)
		}
	}
	return nil
}

// startAndExpect starts nodes and waits until the new process of one of them logs message.
func (t *trial) startAndExpect(message string, nodes ...*node) error {
	count := func() (sum int) {
		for _, n := range nodes {
			log, _ := os.ReadFile(n.log) // an unreadable log never shows the message
			sum += bytes.Count(log, []byte(message))
		}
		return sum
	}
	before := count()
	if err := t.start(nodes...); err != nil {
		return err
	}
	return poll(t.ctx, 200*time.Millisecond, func() error {
		if count() == before {
			return fmt.Errorf("no restarted node logged %q", message)
		}
		t.observed("logged %q", message)
		return nil
	})
}

const snapshotLoaded = "loaded replicas from the index snapshot"

// killAll kills every node right after a snapshot, so that replay can cover the gap.
func killAll(t *trial) error {
	all := t.target(t.nodes...)
	if err := errors.Join(t.snapshot(all...), t.kill(all...), transport.Sleep(t.ctx, t.between(0, time.Second))); err != nil {
		return err
	}
	return t.startAndExpect(snapshotLoaded, all...)
}

// killWithOldSnapshots restarts every node from a snapshot that no replay buffer reaches.
// Nodes snapshot busy streams early, so the old files are put back after the kill.
func killWithOldSnapshots(t *trial) error {
	all := t.target(t.nodes...)
	if err := t.snapshot(all...); err != nil {
		return err
	}
	for _, n := range all {
		if err := os.Link(n.snapshotFile(), n.snapshotFile()+".old"); err != nil {
			return err
		}
	}
	t.traffic.OutrunReplay(t.ctx)
	if err := t.kill(all...); err != nil {
		return err
	}
	for _, n := range all {
		if err := errors.Join(os.Remove(n.snapshotFile()), os.Rename(n.snapshotFile()+".old", n.snapshotFile())); err != nil {
			return err
		}
	}
	return t.startAndExpect(snapshotLoaded, all...)
}

// corruptSnapshot flips a bit of a dead node's index snapshot, or truncates it.
func corruptSnapshot(t *trial) error {
	n := t.victims(1)[0]
	if err := errors.Join(t.snapshot(n), t.kill(n)); err != nil {
		return err
	}
	raw, err := os.ReadFile(n.snapshotFile())
	if err != nil {
		return err
	}
	if at := int(t.rng.Float64() * float64(len(raw))); t.rng.IntN(3) == 0 {
		t.observed("truncated %d bytes to %d", len(raw), at)
		raw = raw[:at]
	} else {
		t.observed("changed byte %d of %d", at, len(raw))
		raw[at] ^= 1 << t.rng.IntN(8)
	}
	if err := os.WriteFile(n.snapshotFile(), raw, 0o600); err != nil {
		return err
	}
	if err := t.startAndExpect("the index snapshot cannot be used", n); err != nil {
		return err
	}
	return t.hold(0, []*node{n})
}

// loseDisk restarts a node with an empty data directory, so that it must replace its own member.
func loseDisk(t *trial) (err error) {
	n := t.victims(1)[0]
	if err := t.killAndHold(n); err != nil {
		return err
	}
	if n.disk, err = t.net.NewDisk(n.name); err != nil {
		return err
	}
	files, err := os.ReadDir(string(n.disk))
	if err != nil || len(files) > 0 {
		return errors.Join(fmt.Errorf("the new disk of %s is not empty", n.name), err)
	}
	t.observed("restarted on an empty disk")
	return t.start(n)
}

func fillDisk(t *trial) (err error) {
	n := t.victims(1)[0]
	defer func() { err = errors.Join(err, n.disk.Free()) }()
	err = poll(t.ctx, 100*time.Millisecond, func() error {
		if err := n.disk.Fill(); err != nil { // again, in case the node has deleted a file
			return final{err}
		}
		if err := n.api.Post(t.ctx, "/snapshot", nil, nil); !strings.Contains(fmt.Sprint(err), "no space") {
			return fmt.Errorf("a snapshot on the full disk of %s did not fail with ENOSPC: %v", n.name, err)
		}
		return nil
	})
	if err != nil {
		return err
	}
	t.observed("the node's snapshot failed with ENOSPC")
	if err := t.commitEntries(t.except(n)[0]); err != nil {
		return err
	}
	return t.hold(pastNodeBounds, []*node{n})
}

// commitEntries registers and unregisters a worker, because an idle cluster writes no Raft entries.
func (t *trial) commitEntries(via *node) error {
	worker := map[string]any{"instance_id": "probe", "model_name": "probe"}
	registration := maps.Clone(worker)
	registration["block_size"], registration["endpoint"] = 16, "tcp://"+netlab.Hub.IP()+":1"
	// A leader with a full disk fails requests until it has transferred leadership.
	return errors.Join(
		poll(t.ctx, 250*time.Millisecond, func() error { return via.api.Post(t.ctx, "/register", registration, nil) }),
		poll(t.ctx, 250*time.Millisecond, func() error {
			if err := via.api.Post(t.ctx, "/unregister", worker, nil); !errors.Is(err, client.ErrNotFound) {
				return err
			}
			return nil
		}))
}
