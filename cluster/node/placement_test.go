package node

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/rig"
)

func TestDefaultLoops(t *testing.T) {
	for cpus, want := range map[int]int{1: 1, 2: 1, 4: 2, 8: 5, 64: 40, 192: 40} {
		if got := defaultLoops(cpus); got != want {
			t.Errorf("%d CPUs: %d loops, want %d", cpus, got, want)
		}
	}
}

func TestASocketRaisesTheDefaultPorts(t *testing.T) {
	free, err := rig.FreeAddresses(1)
	if err != nil {
		t.Fatal(err)
	}
	cfg := &ClusterConfig{
		Data: t.TempDir(), Host: "127.0.0.1", Gossip: "127.0.0.1:0", Link: "127.0.0.1:0", Seeds: []string{"127.0.0.1:7946"},
		portOffset: int(netip.MustParseAddrPort(free[0]).Port()) - 7947,
	}
	if got, err := chooseAddresses(t.Context(), cfg, false, nil); err != nil || got.Raft != free[0] {
		t.Errorf("Raft listens on %q, want %s: %v", got.Raft, free[0], err)
	}
}

func TestPerSocket(t *testing.T) {
	used := t.TempDir()
	if err := (addresses{Label: "c"}).save(used); err != nil {
		t.Fatal(err)
	}
	for want, change := range map[string]func(*Config){
		"n-1 [::1]:8100 :0 log-1 9010 d/socket-1 h:7010 10 [h:7946]": func(*Config) {},
		"n-0 [::1]:8090 :0 log-0 9000 d/socket-0 h:7000 0 [h:7946]":  func(c *Config) { c.Index.NUMANode = 0 },
		" /dev/null 0 ":     func(c *Config) { c.Router.AccessLog, c.DynamoRecoveryPort = "/dev/null", 0 },
		"needs --numa-node": func(c *Config) { c.Index.NUMANode = -1 },
		"needs --seeds":     func(c *Config) { c.Cluster.Seeds = nil },
		"kvcluster leave":   func(c *Config) { c.Cluster.Data = used },
		"exceeds 65535":     func(c *Config) { c.DynamoRecoveryPort = 65530 },
	} {
		m := &ClusterConfig{Data: "d", Raft: "h:7000", Seeds: []string{"h:7946"}}
		c := Config{Name: "n", Index: IndexConfig{NUMANode: 1}, DynamoRecoveryPort: 9000, Cluster: m}
		c.Router.Address, c.Router.DebugAddress, c.Router.AccessLog = "[::1]:8090", ":0", "log"
		change(&c)
		err := c.PerSocket()
		got := fmt.Sprintln(c.Name, c.Router.Address, c.Router.DebugAddress, c.Router.AccessLog, c.DynamoRecoveryPort, m.Data, m.Raft, m.portOffset, m.Seeds)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
