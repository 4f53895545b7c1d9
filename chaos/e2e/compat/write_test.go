//go:build ondemand

package compat

import (
	"bytes"
	"encoding/binary"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/transport"
)

var (
	fixtureName   = flag.String("fixture.name", "", "write this fixture into testdata")
	fixtureBin    = flag.String("fixture.bin", "", "absolute path of the binary that writes the fixture")
	fixtureFlags  = flag.String("fixture.flags", "", "additional serve flags while writing")
	fixtureBlocks = flag.Int("fixture.blocks", 0, "additional blocks per worker in one partition, to make it hot")
)

func TestWriteFixture(t *testing.T) {
	if *fixtureName == "" {
		t.Fatal("-fixture.name is not set; run make fixture")
	}
	dir := filepath.Join("testdata", *fixtureName)
	must(t, os.MkdirAll(dir, 0o755))
	create := func(t *testing.T, name string, write func(t *testing.T, path string)) {
		path := filepath.Join(dir, name)
		if _, err := os.Stat(path); err != nil && !t.Failed() {
			t.Run(name, func(t *testing.T) { write(t, path) })
		}
	}
	create(t, "flags.json", func(t *testing.T, path string) { writeJSON(t, path, flagsOf(t, *fixtureBin)) })
	create(t, "export.json", func(t *testing.T, path string) { newCluster(t, *fixtureBin, topologies[0]).writeExport(path) })
	for _, top := range topologies {
		create(t, top.name+".tar.gz", func(t *testing.T, path string) { newCluster(t, *fixtureBin, top).writeArchive(path) })
		create(t, top.name+".json", func(t *testing.T, path string) {
			c := newCluster(t, *fixtureBin, top)
			c.restore(dir)
			time.Sleep(5 * time.Second) // fields that exist only during startup must not be recorded
			writeJSON(t, path, c.recordGolden())
		})
	}
}

func (c *cluster) writeExport(path string) {
	c.start()
	for _, body := range []string{
		`{"instance_id":7,"model_name":"m","routing_group":"eu","block_size":16,"endpoint":"ipc:///nonexistent/a"}`,
		`{"instance_id":7,"model_name":"m","routing_group":"eu","block_size":16,"dp_rank":1,"endpoint":"ipc:///nonexistent/b","replay_endpoint":"ipc:///nonexistent/c",
		"topic":"t","lora_name":"l","cache_salt":"s","count_copies":true,"serving_url":"http://` + c.address(41) + `"}`,
		`{"instance_id":"pool","modelname":"m","tenant_id":"tenant","block_size":32,"dp_rank":0,"endpoint":"ipc:///nonexistent/d","type":"Mooncake",
		"hash_profile":{"strategy":"vllm_v1","algorithm":"sha256","python_hash_seed":"00","index_projection":"low64_be"}}`,
	} {
		c.ok(0, "POST /register "+body)
	}
	c.addDrained("in-export")
	c.addDynamo(70)
	c.addPool("export", 73)
	c.addDoubted("in-export")
	c.addPulled("in-export")
	c.ok(0, "kvcluster export "+path)
	must(c.t, os.Chmod(path, 0o644))
}

// addDrained registers a worker that needs Raft state image 3. It has its own model, so that it
// changes no score of the workload.
func (c *cluster) addDrained(id string) {
	c.ok(0, "kvcluster register "+id+" ipc:///nonexistent/"+id+" -m spare -b 2 --no-full-reports")
	c.ok(0, "kvcluster drain "+id)
	c.ok(0, "kvcluster drain --by discovery "+id)
}

// addDynamo registers a worker that needs Raft state image 4.
func (c *cluster) addDynamo(id int) {
	c.ok(0, fmt.Sprintf(`POST /register {"instance_id":%d,"model_name":"dynamo","block_size":2,"endpoint":"ipc:///nonexistent/%[1]d",
		"replay_endpoint":"tcp://%s","dynamo_publisher_id":%d,"dynamo_recovery_path":"recovery/%[1]d"}`, id, c.address(id), 1<<63+uint64(id)))
}

// addDoubted registers a worker that needs Raft state image 8, and has the doubt untracked_group.
func (c *cluster) addDoubted(name string) {
	c.ok(0, fmt.Sprintf(`POST /register {"instance_id":"doubted-%s","model_name":"doubted","block_size":2,"endpoint":"ipc:///nonexistent/doubted-%[1]s",
		"untracked_groups":true,"capacity_blocks":100,"model_path":"org/weights"}`, name))
}

// addPulled registers a worker that needs Raft state image 10: it has a pull address and a gradual drain.
func (c *cluster) addPulled(name string) {
	id := "pulled-" + name
	c.ok(0, "kvcluster register "+id+" ipc:///nonexistent/"+id+" -m pulled -b 2 --pull-address engine.example:5711")
	c.ok(0, "kvcluster drain "+id+" --over 1h")
}

// addHybrid registers a worker that has stored blocks in all groups, and has evicted the last one's full attention.
func (c *cluster) addHybrid(worker string, e transport.Publisher, last []byte, blocks int, spans ...int) {
	stores := []encode.Event{fullAttentionStore(0, 0, blocks)}
	for _, span := range spans {
		stores = append(stores, windowStore(0, blocks, span))
	}
	for seq, payload := range [][]byte{c.payload(stores...), c.fullAttentionEviction(blocks - 1), last} {
		must(c.t, e.Record("", uint64(seq), payload))
	}
	c.ok(0, fmt.Sprintf("kvcluster register %s %s --replay %s -m %[1]s -b %[4]d", worker, e.Endpoint(), e.ReplayEndpoint(), blockSize))
	c.awaitHybridScore(worker, blocks-slices.Max(spans))
}

// requireFormats checks that the workload has produced the formats that it is meant to cover.
func (c *cluster) requireFormats() {
	read := func(pattern string) (all []byte) {
		files, _ := filepath.Glob(filepath.Join(c.dir, pattern))
		for _, file := range files {
			raw, err := os.ReadFile(file)
			must(c.t, err)
			all = append(all, raw...)
		}
		return all
	}
	for format := range uint64(2) {
		// See translate's persistedformat.go. The group's ID is its span, and its window counts its own blocks.
		word := 1 | format<<12 | (format+1)<<16 | (2-format)<<32
		record := engineHash(0, unmappedBlocks-1)*0x9e3779b97f4a7c15 ^ word
		if !bytes.Contains(read("*/copies.snap"), binary.LittleEndian.AppendUint64(nil, record)) {
			c.t.Fatalf("no index snapshot has a ledger record of format %d without its block", format)
		}
	}
	if !bytes.HasPrefix(read("n1/deployments"), []byte("deployments 1 ")) {
		c.t.Fatal("node 1 has not stored the file deployments in format 1")
	}
	if !bytes.HasPrefix(read("*/copies.order"), []byte("KVCUSE1\n")) {
		c.t.Fatal("no node has stored an order of use of format 1")
	}
	if c.nodes > 1 {
		var image struct{ Format int }
		if err := msgpack.Unmarshal(read("n1/snapshots/*/state.bin"), &image); err != nil || image.Format < 10 {
			c.t.Fatalf("Raft state image of format %d: %v", image.Format, err)
		}
	}
}

func (c *cluster) writeArchive(path string) {
	engines := c.openEngines()
	c.start(strings.Fields(*fixtureFlags)...)
	last := c.payload()
	for i, e := range engines[:len(workers)] {
		if i == len(workers)-1 && c.nodes > 1 {
			c.addDrained("in-image")
			c.addDynamo(71)
			c.addPool("image", 74)
			c.addDoubted("in-image")
			c.addPulled("in-image")
			c.forceRaftSnapshot() // the last worker is then only in the log
		}
		var device, lower []encode.Event
		for p := range prompts {
			device = append(device, stored(p, 0, i+2, "GPU"))
			lower = append(lower, stored(p, i+2, i+3, "CPU"), stored(p, i+3, i+4, "STORAGE"))
		}
		const branchBlocks = 1000
		for b := range *fixtureBlocks / branchBlocks {
			branch := stored(prompts+b, 1, 1+branchBlocks, "GPU")
			branch.Parent = engineHash(0, 0)
			device = append(device, branch)
		}
		for seq, payload := range [][]byte{c.payload(device...), c.payload(lower...), last} {
			must(c.t, e.Record("", uint64(seq), payload))
		}
		c.ok(0, fmt.Sprintf("kvcluster register %s %s --replay %s -m m -b %d", workers[i], e.Endpoint(), e.ReplayEndpoint(), blockSize))
	}
	c.addDrained("in-log")
	c.addDynamo(72)
	c.addPool("log", 75)
	c.addDoubted("in-log")
	c.addPulled("in-log")
	c.addHybrid(hybridWorker, engines[len(workers)], last, hybridBlocks+1, 1)
	c.addHybrid(unmappedWorker, engines[len(workers)+1], last, unmappedBlocks, 1, 2)
	c.ok(0, `POST /routing/report {"name":"server","kind":"dynamo","routing_group":"default","boot":1,"number":1,
		"deployments":[{"name":"`+dependentDeployment+`","served_by":"kvcluster","role":"serving","dependent":true}]}`)
	c.awaitScores(storedDepths)
	time.Sleep(2 * time.Second) // no score shows that the empty batch has arrived
	c.t.Log(c.ok(0, "kvcluster shards"))
	rig.StopAll(c.processes)
	c.requireFormats()
	writeJSON(c.t, filepath.Join(c.dir, "last-batch.json"), last)
	// The ballast is 16 MiB of padding that a node recreates.
	command(c.t, "tar", "-czf", path, "--exclude=ballast", "--owner=0", "--group=0", "--numeric-owner", "-C", c.dir, ".")
}

// forceRaftSnapshot commits more entries than the snapshot threshold of 1,024.
func (c *cluster) forceRaftSnapshot() {
	for range 520 {
		c.ok(0, `POST /register {"instance_id":9,"model_name":"other","block_size":2,"endpoint":"tcp://`+c.address(40)+`"}`)
		c.ok(0, `POST /unregister {"instance_id":9,"model_name":"other"}`)
	}
	eventually(c.t, 10*time.Minute, func() error {
		for i := range c.nodes {
			if found, _ := filepath.Glob(filepath.Join(c.data(i), "snapshots", "*[0-9]", "state.bin")); len(found) == 0 {
				return fmt.Errorf("node %d has no Raft snapshot", i+1)
			}
		}
		return nil
	})
}
