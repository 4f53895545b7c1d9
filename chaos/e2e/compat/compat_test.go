package compat

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/router/api"
)

// withdrawnCommands matches the flags of the commands that the changelog lists as moved.
var withdrawnCommands = regexp.MustCompile(`^bench (oplist|index|realtime|release|fleet|streams|peer|size) `)

// previousRelease is the fixture whose flags must still exist.
const previousRelease = "testdata/fdf198ef"

func TestCompatibility(t *testing.T) {
	testtier.System.Require(t)
	bin := filepath.Join(t.TempDir(), "kvcluster")
	command(t, "go", "build", "-o", bin, "../../../cmd/kvcluster")
	t.Run("flags", func(t *testing.T) {
		recorded := readJSON[[]string](t, filepath.Join(previousRelease, "flags.json"))
		must(t, missing(slices.DeleteFunc(recorded, withdrawnCommands.MatchString), flagsOf(t, bin)))
	})
	fixtures, err := os.ReadDir("testdata")
	must(t, err)
	for _, f := range fixtures {
		dir := filepath.Join("testdata", f.Name())
		if export, _ := filepath.Glob(filepath.Join(dir, "export.json")); export != nil { // since 0.2
			t.Run(f.Name()+"/export", func(t *testing.T) { checkImport(t, newCluster(t, bin, topologies[0]), export[0]) })
		}
		for _, top := range topologies {
			t.Run(f.Name()+"/"+top.name, func(t *testing.T) { checkUpgrade(t, newCluster(t, bin, top), dir) })
		}
	}
	for _, old := range []string{"99f2702", "2c2689a"} { // the first and the last release before the lowest protocol
		t.Run(old+"/dead member", func(t *testing.T) { checkDeadMember(t, newCluster(t, bin, topologies[1]), "testdata/"+old) })
	}
	t.Run("unadmitted node", func(t *testing.T) { checkUnadmittedNode(t, newCluster(t, bin, topologies[1])) })
	t.Run("warning fields", func(t *testing.T) { checkWarningFields(t, newCluster(t, bin, topologies[0])) })
	t.Run("newer format", func(t *testing.T) { checkNewerFormat(t, newCluster(t, bin, topologies[0])) })
}

func checkUpgrade(t *testing.T, c *cluster, fixture string) {
	engines := c.restore(fixture)
	recorded := readJSON[golden](t, filepath.Join(fixture, c.name+".json"))
	c.checkGolden(recorded)
	for _, p := range c.processes {
		// No score shows an unreadable copies.order.
		if log := rig.LastLines(p.Log, 1000); strings.Contains(log, "copies.order") {
			t.Errorf("%s has lost its order of use:\n%s", p.Name, log)
		}
	}
	if strings.Contains(jsonText(recorded), `"instance_id":"`+hybridWorker+`"`) {
		c.checkLedger(engines[len(workers)])
	}
	if strings.Contains(jsonText(recorded), `"instance_id":"`+unmappedWorker+`"`) { // since 0.9
		c.checkUnmappedRecords(engines[len(workers)+1])
		c.checkDeployments()
	}

	// An eviction takes effect only if the engine hashes were restored too.
	eviction := encode.Event{Kind: event.Removed, Medium: "GPU", Group: -1}
	for p := range prompts {
		eviction.Hashes = append(eviction.Hashes, engineHash(p, 1))
	}
	for _, e := range engines[:len(workers)] {
		must(t, e.Publish("", lastSequence+1, c.payload(eviction)))
	}
	evicted := func(int) [3]int { return [3]int{1, 1, 1} }
	c.awaitScores(evicted)

	rig.StopAll(c.processes)
	for i := range c.nodes {
		if id := readJSON[struct{ Format int }](t, filepath.Join(c.data(i), "identity.json")); id.Format < 2 {
			t.Errorf("node %d has format %d, which 99f2702 would open", i+1, id.Format)
		}
	}
	c.start()
	c.awaitScores(evicted)
}

// checkDeadMember starts a quorum of an old cluster. It must serve at the lowest protocol and no earlier one, and
// reach the latest when the last member returns.
func checkDeadMember(t *testing.T, c *cluster, fixture string) {
	c.extract(fixture)
	l := rig.Launcher{Command: []string{c.bin}, Dir: t.TempDir()}
	startAndExpect := func(protocol int, nodes ...int) {
		for _, node := range nodes {
			p, err := l.Begin(filepath.Base(c.data(node)), c.serveFlags(node)...)
			must(t, err)
			c.processes = append(c.processes, p)
		}
		for node, p := range c.processes {
			eventually(t, time.Minute, func() error {
				must(t, p.Failure())
				var status api.Status
				if r, err := c.request(node, "GET /status"); err != nil || unmarshal([]byte(jsonText(r.Body)), &status) != nil || status.Cluster == nil {
					return fmt.Errorf("%s does not serve: %v %v", p.Name, r, err)
				}
				if status.Cluster.Protocol != protocol {
					return fmt.Errorf("%s runs protocol %d, want %d", p.Name, status.Cluster.Protocol, protocol)
				}
				return nil
			})
		}
	}
	startAndExpect(state.LowestProtocol, 0, 1)
	// An earlier protocol would drop these fields.
	c.addPool("raised", 73)
	if export := jsonText(c.ok(0, "kvcluster export")); !strings.Contains(export, `"pool":"pool-raised"`) {
		t.Errorf("the pool's fields are lost: %s", export)
	}
	startAndExpect(state.LatestProtocol, 2)
}

func checkNewerFormat(t *testing.T, c *cluster) {
	c.extract("testdata/99f2702")
	// A newer format may change the type of every other field.
	writeJSON(t, filepath.Join(c.data(0), "identity.json"), map[string]any{"format": 99, "check": []int{1}})
	archive := func() []byte { return command(t, "tar", "-cf", "-", "--sort=name", "-C", c.dir, ".") }
	before := archive()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	out, err := exec.CommandContext(ctx, c.bin, append([]string{"serve"}, c.serveFlags(0)...)...).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "newer version") || !strings.Contains(string(out), "format 99") {
		t.Errorf("serve: %v\n%s", err, out)
	}
	if !bytes.Equal(before, archive()) {
		t.Error("the refused directory was modified")
	}
}
