package e2e

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// idleWorkers are registrations whose engines never respond.
type idleWorkers struct {
	t        *testing.T
	endpoint string
}

func newIdleWorkers(t *testing.T) idleWorkers {
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { silent.Close() })
	return idleWorkers{t, "tcp://" + silent.Addr().String()}
}

func (w idleWorkers) registration(i int) client.Registration {
	id := fmt.Sprint("idle-", i)
	return client.Registration{Instance: api.ID(id), Model: "idle", BlockSize: 16, Registration: api.Registration{Endpoint: w.endpoint, Topic: id}}
}

func (w idleWorkers) file(n int) string {
	var all []client.Registration
	for i := range n {
		all = append(all, w.registration(i))
	}
	raw, err := json.Marshal(all)
	file := filepath.Join(w.t.TempDir(), "workers.json")
	if err := errors.Join(err, os.WriteFile(file, raw, 0o600)); err != nil {
		w.t.Fatal(err)
	}
	return file
}

// race registers up to n workers at all the nodes at once, and returns how many were accepted. Each client stops
// at its first refusal, which must name the node.
func (w idleWorkers) race(urls []string, n int, fullNode string) int {
	var next, accepted atomic.Int64
	var clients errgroup.Group
	for i := range 16 {
		index, err := client.NewWithOptions(urls[i%len(urls)], client.Options{Timeout: time.Minute})
		if err != nil {
			w.t.Fatal(err)
		}
		clients.Go(func() error {
			defer index.Close()
			for i := int(next.Add(1)) - 1; i < n; i = int(next.Add(1)) - 1 {
				_, err := index.Register(context.Background(), w.registration(i))
				if e, ok := errors.AsType[*client.Error](err); ok && errors.Is(e, client.ErrExhausted) && isMemoryRefusal(e.Status, e.Text, fullNode) {
					return nil
				}
				if err != nil {
					return err
				}
				accepted.Add(1)
			}
			return nil
		})
	}
	if err := clients.Wait(); err != nil {
		w.t.Fatal(err)
	}
	return int(accepted.Load())
}

func isMemoryRefusal(status int, text, node string) bool {
	return status == http.StatusServiceUnavailable && strings.Contains(text, "node "+node+" has no memory") && strings.Contains(text, "--memory-budget")
}

func (w idleWorkers) expectRefusals(url, fullNode string) {
	w.t.Helper()
	for dialect, body := range map[string]any{
		"Dynamo":   w.registration(-1),
		"Mooncake": map[string]any{"instance_id": "more", "modelname": "idle", "type": "vLLM", "block_size": 16, "dp_rank": 0, "endpoint": w.endpoint},
	} {
		if status, text := call(w.t, "POST", url+"/register", body, nil); !isMemoryRefusal(status, text, fullNode) {
			w.t.Errorf("a further worker in %s's dialect: HTTP %d %s", dialect, status, text)
		}
	}
}

// replace removes the first worker at one node, and registers it with another topic at the other.
func (w idleWorkers) replace(removeAt, registerAt string) {
	w.t.Helper()
	r := w.registration(0)
	r.Topic = "changed"
	if status, text := call(w.t, "POST", removeAt+"/unregister", map[string]any{"instance_id": r.Instance, "model_name": r.Model}, nil); status != http.StatusOK {
		w.t.Fatalf("unregister: HTTP %d %s", status, text)
	}
	if status, text := call(w.t, "POST", registerAt+"/register", r, nil); status != http.StatusCreated {
		w.t.Fatalf("register again: HTTP %d %s", status, text)
	}
}

// startChosenBinary returns a cluster without nodes, which runs -machines.binary if that is set.
func startChosenBinary(t *testing.T) *processes {
	c := startCluster(t, 0)
	c.bin = cmp.Or(*machinesBinary, c.bin)
	return c
}

func awaitRanks(t *testing.T, url string, want int) {
	t.Helper()
	await(t, time.Minute, func() string {
		var workers []api.Worker
		if call(t, "GET", url+"/workers?streams=false", nil, &workers); len(workers) != want {
			return fmt.Sprintf("%d workers, want %d", len(workers), want)
		}
		return ""
	})
}

func expectPeakBelow(t *testing.T, p *nodeProcess, limit uint64) {
	t.Helper()
	process, err := procfs.NewProc(p.PID())
	status, statusErr := process.NewStatus()
	if err := errors.Join(p.Failure(), err, statusErr); err != nil {
		t.Fatal(err)
	}
	t.Logf("the RSS of %s peaked at %d of %d MiB", p.name, status.VmHWM>>20, limit>>20)
	if status.VmHWM > limit {
		t.Error("that exceeds its budget")
	}
}

func TestWrongImportUnderAKernelLimit(t *testing.T) {
	testtier.Long.Require(t)
	const limit, blocks, prompts, imported = 256 << 20, 2000, 750, 12_000
	cgroup, err := rig.NewMemoryLimit(limit)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := cgroup.Remove(); err != nil {
			t.Error(err)
		}
	})
	c := startChosenBinary(t)
	c.wrap = cgroup.Command()
	n := c.start("n1")
	c.awaitReady("n1")
	live := newManualEngine(t, newSockets(t), n.url, "live", 1, nil)
	for i := range prompts {
		live.store(makePrompt(i, 0, blocks, blocks), 0, blocks, indexer.Device)
		live.send()
	}
	live.awaitBatches()
	lostBlocks := func() string {
		for i := range prompts {
			if score := live.score(makePrompt(i, 0, blocks, blocks)); score != blocks {
				return fmt.Sprintf("prompt %d scores %d of %d blocks", i, score, blocks)
			}
		}
		return ""
	}
	await(t, time.Minute, lostBlocks)

	idle := newIdleWorkers(t)
	out, err := exec.CommandContext(t.Context(), c.bin, "import", "--server", n.url, idle.file(imported)).CombinedOutput()
	if err == nil || !isMemoryRefusal(http.StatusServiceUnavailable, string(out), "n1") {
		t.Fatalf("import: %v: %s; the node: %v", err, out, n.Failure())
	}
	t.Logf("import: %s", out)
	idle.replace(n.url, n.url)
	var accepted []api.Worker
	call(t, "GET", n.url+"/workers", nil, &accepted)
	if lost := lostBlocks(); lost != "" {
		t.Error(lost)
	}
	expectPeakBelow(t, n, limit)

	c.kill("n1")
	n = c.start("n1")
	live.url = n.url
	c.awaitReady("n1")
	awaitRanks(t, n.url, len(accepted))
	live.awaitStatus("active")
	await(t, time.Minute, lostBlocks)
	expectPeakBelow(t, n, limit)
}

func TestSmallestMemberLimitsRacingRegistrations(t *testing.T) {
	testtier.Long.Require(t)
	const budget, fitting = 256 << 20, 904
	small := []string{"--memory-budget", "256M"}
	c := startChosenBinary(t)
	large := []string{c.start("n1", "--memory-budget", "2G").url, c.start("n2", "--memory-budget", "2G").url}
	c.start("n3", small...)
	c.awaitBalanced(3)
	idle := newIdleWorkers(t)
	accepted := idle.race(large, 2*fitting, "n3")
	if accepted > fitting || accepted < fitting*3/4 {
		t.Fatalf("%d workers were accepted, and %d fit", accepted, fitting)
	}

	c.kill("n3")
	idle.race(large, 2*fitting, "n3") // it may have raised its limit meanwhile
	idle.expectRefusals(large[0], "n3")
	n3 := c.start("n3", small...)
	c.awaitBalanced(3)
	idle.replace(large[0], large[1])

	// The small node gets every stream.
	for _, name := range []string{"n1", "n2"} {
		if status, text := call(t, "POST", n3.url+"/members/"+name+"/leave", nil, nil); status/100 != 2 {
			t.Fatalf("leave %s: HTTP %d %s", name, status, text)
		}
		if err := c.nodes[name].Wait(2 * time.Minute); err != nil {
			t.Fatal(err)
		}
		delete(c.nodes, name)
	}
	if sources := c.members()["n3"].Sources; sources < accepted {
		t.Errorf("n3 ingests %d of %d streams", sources, accepted)
	}
	expectPeakBelow(t, n3, budget)
}

// Earlier releases accepted any number of ranks, and a budget can shrink.
func TestNodeStartsWithMoreRanksThanFit(t *testing.T) {
	testtier.System.Require(t)
	const workers = 300
	c := startChosenBinary(t)
	idle := newIdleWorkers(t)
	n := c.start("n1")
	c.awaitReady("n1")
	if accepted := idle.race([]string{n.url}, workers, "n1"); accepted != workers {
		t.Fatalf("%d of %d workers were accepted", accepted, workers)
	}
	c.kill("n1")
	c.seed = ""
	n = c.start("n1", "--memory-budget", "150M")
	c.awaitReady("n1")
	awaitRanks(t, n.url, workers)
	idle.expectRefusals(n.url, "n1")
	awaitProblem(t, n.url, "rank_limit")
	idle.replace(n.url, n.url)
}
