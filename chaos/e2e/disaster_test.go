package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
)

// succeeds runs a command that must exit with 0, and returns its output.
func (c *processes) succeeds(args ...string) string {
	c.tb.Helper()
	code, output := c.runCommand(args...)
	if code != 0 {
		c.tb.Fatalf("%q: exit code %d: %s", args, code, output)
	}
	return output
}

// The procedures of docs/operating.md, one after the other on one fleet: a change of the replica
// count, recovery from the last data directory, and a restore from exported workers.
func TestDisasterRecovery(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	const engines = 3
	names := []string{"n1", "n2", "n3"}
	c := newInitialMembers(t, len(names))
	c.startAll(nil, names...)
	net := newSockets(t)
	for i := range engines {
		e := newManualEngine(t, net, c.anyURL(), chatModel, i, nil)
		e.store(chat(0), 0, i+1, indexer.Device)
		e.send()
	}
	awaitWhole := func(replicas int) {
		t.Helper()
		for _, url := range c.urls() {
			await(t, 60*time.Second, func() string {
				ans, err := tryQuery(url, chatModel, chat(0))
				for i := range engines {
					if err != nil || ans.Partial || ans.Stale || ans.Scores[fmt.Sprint(i)]["0"] != (i+1)*blockTokens {
						return fmt.Sprintf("%s: %+v, %v", url, ans, err)
					}
				}
				return unbalanced(t, url, len(names), replicas)
			})
		}
	}
	c.succeeds("replicas", "3", "--server", c.anyURL())
	awaitWhole(3)
	backup, survivor := filepath.Join(c.dir, "workers.json"), filepath.Join(c.dir, "n1")
	c.succeeds("export", backup, "--server", c.anyURL())
	exported, err := os.ReadFile(backup)
	if err != nil || strings.Count(string(exported), "replay_endpoint") != engines {
		t.Fatalf("exported %s: %v", exported, err)
	}

	// Two disks are lost, and the survivor restarts without a quorum.
	c.awaitFaultTolerant()
	oldID, _ := clusterOf(t, c.anyURL())
	for _, name := range names {
		c.kill(name)
	}
	c.wipe("n2")
	c.wipe("n3")
	listen, err := freeAddresses(1)
	if err == nil {
		c.nodes["n1"], err = c.begin("n1", "--listen", listen[0])
	}
	if err != nil {
		t.Fatal(err)
	}
	await(t, 60*time.Second, func() string {
		if _, output := c.runCommand("export", "--server", listen[0]); strings.TrimSpace(output) != strings.TrimSpace(string(exported)) {
			return "export without a quorum: " + output
		}
		return ""
	})
	c.expectFailure("recover of a running node", 1, []string{"in use"}, "recover", survivor, "--write")
	c.kill("n1")
	if output := c.succeeds("recover", survivor); !strings.Contains(output, "3 workers, members n1, n2, n3") {
		t.Errorf("recover shows %s", output)
	}
	for range 2 { // as after an interruption
		c.succeeds("recover", survivor, "--write")
	}
	c.launchAll(nil, names...)
	awaitWhole(3)
	if id, _ := clusterOf(t, c.anyURL()); id == oldID {
		t.Errorf("the recovered cluster kept the ID %s, so old nodes could overwrite its log", id)
	} else if !api.ClusterSucceeds(id, oldID) {
		t.Errorf("clients cannot tell that %s was recovered from %s", id, oldID)
	}

	// All disks are lost.
	for _, name := range names {
		c.kill(name)
		c.wipe(name)
	}
	c.startAll(nil, names...)
	c.succeeds("import", backup, "--server", c.anyURL())
	awaitWhole(2)
}
