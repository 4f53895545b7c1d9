package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/member"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

func TestClusterRollingUpgrade(t *testing.T) {
	testtier.System.Require(t)
	overlap(t, mostlyIdle)
	from := previousRelease
	c := startCluster(t, 0)
	startOld := func(name string) error { return c.startRelease(t, from, name) }
	for _, name := range []string{"n1", "n2", "n3"} {
		if err := startOld(name); err != nil {
			t.Fatal(err)
		}
	}
	c.awaitBalanced(3)
	e := newManualEngine(t, newSockets(t), c.anyURL(), "upgrade", 1, nil)
	var stored [][]uint32
	check := func(protocol int) {
		t.Helper()
		c.awaitBalanced(3)
		c.storeAndFind(e, &stored)
		c.awaitProtocol(protocol)
	}
	upgrade := func(name string, protocol int) {
		t.Helper()
		c.terminate(name)
		c.start(name)
		check(protocol)
	}
	check(from.protocol)
	upgrade("n1", from.protocol)
	upgrade("n2", from.protocol)
	drain := func(name string) error {
		index, err := client.NewWithOptions(c.nodes[name].url, client.Options{Timeout: time.Minute})
		if err != nil {
			t.Fatal(err)
		}
		defer index.Close()
		_, err = index.Drain(t.Context(), "1", api.ByOperator)
		return err
	}
	for _, name := range []string{"n1", "n3"} {
		if err := drain(name); err != nil {
			t.Fatalf("a drain at %s in a mixed cluster: %v", name, err)
		}
	}
	c.terminate("n2")
	if err := startOld("n2"); err != nil {
		t.Fatalf("rollback before the raise: %v", err)
	}
	check(from.protocol)
	upgrade("n3", from.protocol)
	upgrade("n2", member.MaxProtocol)
	if err := drain("n3"); err != nil {
		t.Fatal(err)
	}

	c.terminate("n3")
	if err := startOld("n3"); from.protocol == member.MaxProtocol {
		if err != nil {
			t.Fatalf("rollback after the last node: %v", err)
		}
	} else {
		if err == nil || !strings.Contains(err.Error(), fmt.Sprint("protocol version ", member.MaxProtocol)) {
			t.Fatalf("rollback after the raise: %v", err)
		}
		c.expectWaitingForCompatiblePeers(t, "n3", from.protocol)
		c.start("n3")
	}
	check(member.MaxProtocol) // so a drained worker has kept its blocks and its stream
	for name, p := range c.nodes {
		var workers []api.Worker
		if call(t, "GET", p.url+"/workers", nil, &workers); len(workers) != 1 || !workers[0].Draining {
			t.Errorf("%s has lost the drain: %+v", name, workers)
		}
	}
}

// A cluster below the lowest protocol refuses a node of this release, names the remedy, and stays intact.
func TestClusterBelowTheLowestProtocol(t *testing.T) {
	testtier.System.Require(t)
	if previousRelease.binary(t) == "" {
		t.Skipf("this checkout lacks commit %s, and no other binary runs that protocol", previousRelease.commit)
	}
	overlap(t, mostlyIdle)
	c := startCluster(t, 0)
	names := []string{"n1", "n2", "n3"}
	for _, name := range names {
		if err := c.startRelease(t, previousRelease, name, "--max-protocol", fmt.Sprint(member.Protocol-1)); err != nil {
			t.Fatal(err)
		}
	}
	c.awaitBalanced(3)
	e := newManualEngine(t, newSockets(t), c.anyURL(), "upgrade", 1, nil)
	var stored [][]uint32
	c.storeAndFind(e, &stored)

	c.terminate("n3")
	if _, err := c.tryStart("n3"); err == nil || !strings.Contains(err.Error(), gossip.OldClusterRemedy) {
		t.Fatalf("beside members of an earlier protocol: %v", err)
	}
	c.awaitProtocol(member.Protocol - 1)
	if err := c.startRelease(t, previousRelease, "n3"); err != nil {
		t.Fatalf("the refused node cannot return to its old binary: %v", err)
	}
	c.awaitBalanced(3)
	c.storeAndFind(e, &stored)
}

// startRelease starts a node with the binary of a release.
func (c *processes) startRelease(t *testing.T, r release, name string, flags ...string) error {
	if old := r.binary(t); old != "" {
		current := c.bin
		c.bin = old
		defer func() { c.bin = current }()
	} else {
		t.Logf("this checkout lacks commit %s, so --max-protocol stands in for it", r.commit)
		flags = append([]string{"--max-protocol", fmt.Sprint(r.protocol)}, flags...)
	}
	_, err := c.tryStart(name, flags...)
	return err
}

func (c *processes) awaitProtocol(protocol int) {
	c.tb.Helper()
	await(c.tb, time.Minute, func() string {
		for name, p := range c.nodes {
			var status api.Status
			call(c.tb, "GET", p.url+"/status", nil, &status)
			if got := status.Cluster.Protocol; got != protocol {
				return fmt.Sprintf("%s reports protocol %d, want %d", name, got, protocol)
			}
		}
		return ""
	})
}

// expectWaitingForCompatiblePeers starts a stopped node at an outdated protocol. Without seeds it
// keeps waiting for its known peers, and must say why.
func (c *processes) expectWaitingForCompatiblePeers(t *testing.T, name string, protocol int) {
	seed := c.seed
	c.seed = ""
	pinned, err := c.begin(name, "--max-protocol", fmt.Sprint(protocol))
	if err != nil {
		t.Fatal(err)
	}
	c.seed, c.nodes[name] = seed, pinned
	await(t, time.Minute, func() string {
		if log := lastLines(pinned.log, 100); !strings.Contains(log, `for="compatible peers. The node`) {
			return log
		}
		return ""
	})
	c.kill(name)
}
