package main

import (
	"encoding/json"
	"fmt"
	"net"
	"path/filepath"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
)

// The ports that the system picks are those of outgoing connections, so any program can get them during a restart.
func TestMemberReturnsWhenItsPickedPortsAreTaken(t *testing.T) {
	cleanEnvironment(t)
	seedData, data := t.TempDir(), t.TempDir()
	seed := serve(t, append([]string{"--name=n0", "--data", seedData, "--partitions=8", "--drain-timeout=0"}, anyMemberPorts...)...)
	saved := func(dir string) (a struct{ Gossip, Raft, Link string }) {
		if err := json.Unmarshal([]byte(awaitFile(t, filepath.Join(dir, "addresses.json"))), &a); err != nil {
			t.Fatal(err)
		}
		return a
	}
	join := func(t *testing.T, flags ...string) (node string) {
		address := filepath.Join(t.TempDir(), "address")
		beside(t, append([]string{"join", saved(seedData).Gossip, "--name=n1", "--data", data, "--drain-timeout=0",
			"--listen=127.0.0.1:0", "--address-file", address}, flags...)...)
		node = awaitFile(t, address)
		awaitTrue(t, func() string {
			for _, asked := range []string{seed, node} {
				code, out, errs := kvcluster(t, "members", "--json", "-s", asked)
				if code != exitOK {
					return errs
				}
				if m := parsed[[]api.Member](t, out); len(m) != 2 || !m[1].Alive || m[1].Phase != "active" {
					return out
				}
			}
			return ""
		})
		return node
	}
	t.Run("first", func(t *testing.T) { join(t, anyMemberPorts...) })
	before := saved(data)
	for _, address := range []string{before.Gossip, before.Raft, before.Link} {
		if l, err := net.Listen("tcp", address); err == nil { // otherwise another program has it
			defer l.Close()
		}
	}
	t.Run("again", func(t *testing.T) {
		node := join(t)
		// The registration is visible on the node only if Raft reaches it.
		ok(t, "register", "w", fmt.Sprint("tcp://127.0.0.1:", closedPort(t)), "-m", "m", "-b", "4", "-s", seed)
		await(t, func() string { return ok(t, "workers", "--json", "-s", node) }, "tcp://127.0.0.1:")
	})
}
