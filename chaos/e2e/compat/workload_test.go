package compat

import (
	"fmt"
	"log/slog"
	"path/filepath"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

// Committed fixtures contain this workload, so it must not change. Of each prompt,
// worker i holds i+2 blocks on the device, the next in host memory and the next on disk.
var workers = []string{"1", "2", "pod-c", "4"}

const (
	blockSize = 2
	prompts   = 6
	// lastSequence numbers each engine's final, empty batch before the shutdown.
	lastSequence = 2
)

func tokens(prompt, from, to int) (out []uint32) {
	for i := from * blockSize; i < to*blockSize; i++ {
		out = append(out, uint32(100*prompt+i))
	}
	return out
}

func engineHash(prompt, block int) uint64 { return uint64(prompt+1)<<32 | uint64(block) }

func stored(prompt, from, to int, medium string) encode.Event {
	e := encode.Event{Kind: event.Stored, Medium: medium, Group: -1, BlockSize: blockSize, Tokens: tokens(prompt, from, to)}
	for b := from; b < to; b++ {
		e.Hashes = append(e.Hashes, engineHash(prompt, b))
	}
	if from > 0 {
		e.HasParent, e.Parent = true, engineHash(prompt, from-1)
	}
	return e
}

func (c *cluster) payload(events ...encode.Event) []byte {
	return encode.Append(nil, encode.VLLMMap, &encode.Batch{Time: float64(time.Now().Unix()), Events: events})
}

// openEngines returns the engines of workers, and then those of hybridWorker and unmappedWorker.
func (c *cluster) openEngines() (engines []transport.Publisher) {
	network, err := zmq.New(zmq.Config{Logger: slog.New(slog.DiscardHandler)})
	must(c.t, err)
	c.t.Cleanup(func() { must(c.t, network.Close()) })
	for i := range len(workers) + 2 {
		p, err := network.NewPublisher(transport.PublisherConfig{Endpoint: "tcp://" + c.address(20+i), ReplayEndpoint: "tcp://" + c.address(30+i), FourFrames: true})
		must(c.t, err)
		c.t.Cleanup(func() { must(c.t, p.Close()) })
		engines = append(engines, p)
	}
	return engines
}

// awaitScores waits until every node returns a complete response for every prompt, with
// the given depths in blocks (device, host, disk) and no other worker.
func (c *cluster) awaitScores(depths func(worker int) [3]int) {
	c.t.Helper()
	want := map[string][3]int{}
	for i, id := range workers {
		want[id] = depths(i)
	}
	for node := range c.nodes {
		for p := range prompts {
			eventually(c.t, time.Minute, func() error {
				body := c.ok(node, `POST /query {"model_name":"m","token_ids":`+jsonText(tokens(p, 0, 8))+`}`).(map[string]any)
				got := map[string][3]int{}
				for id, v := range body["instances"].(map[string]any) {
					var score struct{ GPU, CPU, Disk int }
					must(c.t, unmarshal([]byte(jsonText(v)), &score))
					got[id] = [3]int{score.GPU / blockSize, score.CPU / blockSize, score.Disk / blockSize}
				}
				if !cmp.Equal(want, got) || body["partial"] == true || body["stale"] == true {
					return fmt.Errorf("node %d, prompt %d: got %v, want depths %v", node+1, p, body, want)
				}
				return nil
			})
		}
	}
}

func storedDepths(worker int) [3]int { return [3]int{worker + 2, worker + 3, worker + 4} }

func (c *cluster) extract(fixture string) {
	command(c.t, "tar", "-xzf", filepath.Join(fixture, c.name+".tar.gz"), "-C", c.dir)
}

// restore starts the nodes on a fixture. The engines can replay only their last, empty
// batch, so every block in a score must come from an index snapshot.
func (c *cluster) restore(fixture string) []transport.Publisher {
	c.extract(fixture)
	engines := c.openEngines()
	for _, e := range engines {
		must(c.t, e.Record("", lastSequence, readJSON[[]byte](c.t, filepath.Join(c.dir, "last-batch.json"))))
	}
	c.start()
	c.awaitScores(storedDepths)
	return engines
}

// addPool registers a pool and one of its engines, which need Raft state image 6.
func (c *cluster) addPool(name string, port int) {
	c.ok(0, fmt.Sprintf(`POST /register {"instance_id":"pool-%s","model_name":"pooled","block_size":2,"endpoint":"ipc:///nonexistent/pool-%[1]s",
		"type":"Mooncake","pool_url":"http://%s","pool_model":"weights","pool_parts":2}`, name, c.address(port)))
	c.ok(0, fmt.Sprintf("kvcluster register user-%s ipc:///nonexistent/user-%[1]s -m pooled -b 2 --pool pool-%[1]s", name))
}
