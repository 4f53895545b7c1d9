package e2e

import (
	"flag"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/member"
	"github.com/kvcluster/kvcluster/router/api"
)

var oldBinary = flag.String("old-binary", "", "binary of the previous protocol for TestClusterRollingUpgrade; default: this build with --max-protocol")

func TestClusterRollingUpgrade(t *testing.T) {
	overlap(t, mostlyIdle)
	c := startCluster(t, 0)
	current := c.bin
	startOld := func(name string) error {
		flags := []string{"--max-protocol", fmt.Sprint(member.Protocol)}
		if *oldBinary != "" {
			c.bin, flags = *oldBinary, nil
			defer func() { c.bin = current }()
		}
		_, err := c.tryStart(name, flags...)
		return err
	}
	stop := func(name string) {
		c.signal(name, syscall.SIGTERM)
		if err := <-c.nodes[name].Ended(); err != nil {
			t.Fatal(err)
		}
		delete(c.nodes, name)
	}
	for _, name := range []string{"n1", "n2", "n3"} {
		if err := startOld(name); err != nil {
			t.Fatal(err)
		}
	}
	c.awaitBalanced(3)
	e := newHandDriven(t, newSockets(t), c.anyURL(), "upgrade", 1, nil)
	var stored [][]uint32
	check := func(protocol int) {
		t.Helper()
		c.awaitBalanced(3)
		c.storeAndFind(e, &stored)
		await(t, time.Minute, func() string {
			for name, p := range c.nodes {
				var status api.Status
				call(t, "GET", p.url+"/status", nil, &status)
				if got := max(status.Cluster.Protocol, member.Protocol); got != protocol {
					return fmt.Sprintf("%s reports protocol %d, want %d", name, got, protocol)
				}
			}
			return ""
		})
	}
	upgrade := func(name string, protocol int) {
		t.Helper()
		stop(name)
		c.start(name)
		check(protocol)
	}
	check(member.Protocol)
	upgrade("n1", member.Protocol)
	upgrade("n2", member.Protocol)
	stop("n2")
	if err := startOld("n2"); err != nil {
		t.Fatalf("rollback before the raise: %v", err)
	}
	check(member.Protocol)
	upgrade("n3", member.Protocol)
	upgrade("n2", member.MaxProtocol)

	stop("n3")
	if err := startOld("n3"); err == nil || !strings.Contains(err.Error(), fmt.Sprint("protocol version ", member.MaxProtocol)) {
		t.Fatalf("rollback after the raise: %v", err)
	}
	// Without seeds the node keeps waiting for its known peers, and must say why.
	seed := c.seed
	c.seed = ""
	pinned, err := c.begin("n3", "--max-protocol", fmt.Sprint(member.Protocol))
	if err != nil {
		t.Fatal(err)
	}
	c.seed, c.nodes["n3"] = seed, pinned
	await(t, time.Minute, func() string {
		if log := lastLines(pinned.log, 100); !strings.Contains(log, `for="compatible peers. The node`) {
			return log
		}
		return ""
	})
	c.kill("n3")
	c.start("n3")
	check(member.MaxProtocol)
}
