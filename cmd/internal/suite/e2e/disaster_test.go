package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// succeeds runs a command that must exit with 0, and returns its output.
func (c *processes) succeeds(args ...string) string {
	c.tb.Helper()
	code, said := c.runs(args...)
	if code != 0 {
		c.tb.Fatalf("%q: exit code %d: %s", args, code, said)
	}
	return said
}

// The procedures of docs/operating.md, one after the other on one fleet: a change of the replica
// count, recovery from the last data directory, and a restore from exported workers.
func TestDisasterRecovery(t *testing.T) {
	overlap(t, mostlyIdle)
	const engines = 3
	names := []string{"n1", "n2", "n3"}
	c := newFounders(t, len(names))
	c.startAll(nil, names...)
	net := newSockets(t)
	for i := range engines {
		e := newHandDriven(t, net, c.anyURL(), chatModel, i, nil)
		e.store(chat(0), 0, i+1, indexer.Device)
		e.send()
	}
	awaitWhole := func(replicas int) {
		t.Helper()
		for _, url := range c.urls() {
			await(t, 60*time.Second, func() string {
				ans, err := tryAsk(url, chatModel, chat(0))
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
	c.awaitSpare()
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
		if _, said := c.runs("export", "--server", listen[0]); strings.TrimSpace(said) != strings.TrimSpace(string(exported)) {
			return "export without a quorum: " + said
		}
		return ""
	})
	c.refused("recover of a running node", 1, []string{"in use"}, "recover", survivor, "--write")
	c.kill("n1")
	if said := c.succeeds("recover", survivor); !strings.Contains(said, "3 workers, members n1, n2, n3") {
		t.Errorf("recover shows %s", said)
	}
	for range 2 { // as after an interruption
		c.succeeds("recover", survivor, "--write")
	}
	c.launchAll(nil, names...)
	awaitWhole(3)
	if id, _ := clusterOf(t, c.anyURL()); id == oldID {
		t.Errorf("the recovered cluster kept the ID %s, so old nodes could overwrite its log", id)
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
